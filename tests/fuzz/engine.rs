//! The fuzzing loop: takes a valid input, changes it, and checks that the decoder survives it.
//!
//! Every case follows from one seed, so the seed repeats a failure. Changed inputs that a decoder
//! accepts are changed further. A failing input is written to a file that can be kept as a test.
//! The memory of the process is limited, so a decoder that trusts a forged length aborts it.

use nearstate_store::splitmix::splitmix64;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Default duration of a target.
const DEFAULT_MS: u64 = 200;
/// Limit of the process's address space: more than decoders need, and less than forged lengths
/// request.
const MEMORY_MAX: u64 = 4 << 30;
/// Largest number of inputs that are changed further.
const POOL_MAX: usize = 256;
/// Longest input.
const INPUT_MAX: usize = 64 << 10;
/// Largest number of changes per input.
const CHANGES_MAX: u64 = 6;

/// A decoder under test.
pub(crate) struct Target {
    /// Name of the target, and of the directory with its inputs.
    pub(crate) name: &'static str,
    /// Creates valid inputs, by file name.
    pub(crate) samples: fn() -> Vec<(&'static str, Vec<u8>)>,
    /// Whether `samples` differ each time. Their files are kept as long as they are accepted.
    pub(crate) is_fresh: bool,
    /// Decodes an input. Returns whether the decoder accepted it.
    pub(crate) read: fn(&[u8]) -> bool,
    /// Corrects the checksums of a changed input.
    pub(crate) seal: fn(&mut Vec<u8>),
}

/// Random numbers from a seed (splitmix64).
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn next(&mut self) -> u64 {
        splitmix64(&mut self.0)
    }

    /// Returns a number below `end`. `end` must not be 0.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        (self.next() % end as u64) as usize
    }
}

fn directory(part: &str, target: &Target) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz").join(part).join(target.name)
}

/// Contents of all files of a directory, in order of their names. Empty if it does not exist.
fn files(directory: &Path) -> Vec<Vec<u8>> {
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

fn number_of(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable}={text} is no number")))
}

/// Checks that the corpus has the inputs that this build creates. `UPDATE_GOLDEN=1` writes them.
pub(crate) fn check_corpus(target: &Target) {
    let directory = directory("corpus", target);
    let kept = files(&directory);
    let is_good = !kept.is_empty() && kept.iter().all(|input| (target.read)(input));
    let samples = if target.is_fresh && is_good { Vec::new() } else { (target.samples)() };
    for (name, bytes) in samples {
        let path = directory.join(name);
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            fs::create_dir_all(&directory).unwrap();
            fs::write(&path, bytes).unwrap();
        } else {
            let kept = fs::read(&path).unwrap_or_default();
            assert!(kept == bytes, "{} has changed: UPDATE_GOLDEN=1 writes it", path.display());
        }
    }
    let corpus = files(&directory);
    assert!(!corpus.is_empty(), "{} has no good inputs", target.name);
    for (number, input) in corpus.iter().enumerate() {
        assert!((target.read)(input), "good input {number} of {} is refused", target.name);
        let mut sealed = input.clone();
        (target.seal)(&mut sealed);
        assert!(sealed == *input, "good input {number} of {} is sealed wrongly", target.name);
    }
}

/// Checks that this build reads the inputs that a release has written, and writes the same bytes.
/// JSON may get further keys. Returns the number of inputs.
pub(crate) fn check_released(release: &Path, target: &Target) -> usize {
    let Ok(entries) = fs::read_dir(release.join(target.name)) else { return 0 };
    let paths = Vec::from_iter(entries.map(|entry| entry.unwrap().path()));
    let samples = if target.is_fresh { Vec::new() } else { (target.samples)() };
    for path in &paths {
        let released = fs::read(path).unwrap();
        assert!((target.read)(&released), "{} is refused", path.display());
        if !target.is_fresh && !released.windows(2).any(|pair| pair == b"{\"") {
            let written = samples.iter().find(|(name, _)| path.ends_with(name));
            let is_same = written.is_some_and(|(_, bytes)| *bytes == released);
            assert!(is_same, "{} has changed: a new form needs a new sample", path.display());
        }
    }
    paths.len()
}

/// Fuzzes a target for the configured duration.
pub(crate) fn fuzz(target: &Target) {
    bound_memory();
    let mut pool = files(&directory("corpus", target));
    assert!(!pool.is_empty(), "{} has no good inputs", target.name);
    for input in files(&directory("kept", target)) {
        (target.read)(&input);
    }
    let good = pool.len();
    let clock = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_nanos() as u64);
    let seed = number_of("NEARSTATE_FUZZ_SEED").unwrap_or(clock);
    let span = Duration::from_millis(number_of("NEARSTATE_FUZZ_MS").unwrap_or(DEFAULT_MS));
    println!("{}: NEARSTATE_FUZZ_SEED={seed}", target.name);
    let mut random = Random(seed);
    let began = Instant::now();
    let mut cases = 0_u64;
    let mut accepted = 0_u64;
    while began.elapsed() < span {
        let input = changed(&pool, target, &mut random);
        cases += 1;
        let read = catch_unwind(AssertUnwindSafe(|| (target.read)(&input)));
        match read {
            Ok(true) => {
                accepted += 1;
                if pool.len() < POOL_MAX {
                    pool.push(input);
                } else {
                    let place = good + random.below(POOL_MAX - good);
                    pool[place] = input;
                }
            }
            Ok(false) => {}
            Err(_) => fail(target, seed, cases, &input),
        }
    }
    println!("{}: {cases} inputs, {accepted} accepted", target.name);
    assert!(cases > 0);
}

fn fail(target: &Target, seed: u64, case: u64, input: &[u8]) -> ! {
    let name = format!("{}-{:08x}", target.name, crc32fast::hash(input));
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(&name);
    fs::write(&path, input).unwrap();
    panic!(
        "case {case} from NEARSTATE_FUZZ_SEED={seed} fails; the input is in {}: once it is \
         understood, keep it as tests/fuzz/kept/{}/{name}",
        path.display(),
        target.name
    );
}

/// Limits the process's memory. A larger allocation aborts the process, so the test fails.
fn bound_memory() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
        let now = getrlimit(Resource::As);
        let limit = Rlimit { current: Some(MEMORY_MAX), maximum: now.maximum };
        setrlimit(Resource::As, limit).expect("a process may bound itself");
    });
}

/// Returns a changed copy of a random input.
fn changed(pool: &[Vec<u8>], target: &Target, random: &mut Random) -> Vec<u8> {
    let mut input = pool[random.below(pool.len())].clone();
    for _ in 0..=random.next() % CHANGES_MAX {
        change(&mut input, pool, random);
    }
    input.truncate(INPUT_MAX);
    // Most inputs get valid checksums. Otherwise no decoder would read the content behind them.
    if !random.next().is_multiple_of(4) {
        (target.seal)(&mut input);
    }
    input
}

/// Numbers near the limits of lengths and integer types.
const EDGES: [u64; 12] =
    [0, 1, 2, 0x7f, 0x80, 0xff, 0xffff, 1 << 20, 0x7fff_ffff, 0xffff_ffff, 1 << 63, u64::MAX];

fn change(input: &mut Vec<u8>, pool: &[Vec<u8>], random: &mut Random) {
    if input.is_empty() {
        input.extend_from_slice(&random.next().to_le_bytes());
        return;
    }
    let at = random.below(input.len());
    let length = 1 + random.below((input.len() - at).min(64));
    match random.next() % 9 {
        0 => input[at] ^= 1 << random.below(8),
        1 => input[at] = random.next() as u8,
        2 => {
            let width = [1, 2, 4, 8][random.below(4)].min(input.len() - at);
            let edge = EDGES[random.below(EDGES.len())].to_le_bytes();
            input[at..at + width].copy_from_slice(&edge[..width]);
        }
        3 => {
            // Adds or subtracts a small number, to change lengths, counts and offsets.
            let by = [1, 255, 4, 252, 8][random.below(5)];
            input[at] = input[at].wrapping_add(by);
        }
        4 => drop(input.drain(at..at + length)),
        5 => {
            let piece = input[at..at + length].to_vec();
            let to = random.below(input.len());
            input.splice(to..to, piece);
        }
        6 => {
            let piece: Vec<u8> = (0..length).map(|_| random.next() as u8).collect();
            input.splice(at..at, piece);
        }
        7 => input.truncate(at),
        _ => {
            let other = &pool[random.below(pool.len())];
            if !other.is_empty() {
                let from = random.below(other.len());
                input.truncate(at);
                input.extend_from_slice(&other[from..]);
            }
        }
    }
}

/// Decodes a message, and encodes it again.
pub(crate) type Recode = fn(&[u8]) -> Option<Vec<u8>>;

/// Whether any decoder accepts a message. A question and its answer may have the same key, so each
/// decoder reads only its own encoding.
pub(crate) fn read_each(decoders: &[Recode], bytes: &[u8]) -> bool {
    decoders.iter().filter(|recode| read_twice(**recode, bytes)).count() > 0
}

/// Whether a decoder accepts a message. It must then read its own encoding without a change.
pub(crate) fn read_twice(recode: Recode, bytes: &[u8]) -> bool {
    let Some(once) = recode(bytes) else { return false };
    assert_eq!(recode(&once), Some(once));
    true
}
