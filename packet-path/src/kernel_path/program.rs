//! Loads the embedded program, and maps its arrays.

use super::memory::{Array, Memory, Part, Shape};
use super::off::{Off, OffReason};
use crate::bpf::{self, Kind};
use aya_obj::Object;
use nearstate_store::Region;
use nearstate_store::host::clock::boot_now;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;

/// `packaging/build-bpf` makes it from the source beside it.
const OBJECT: &[u8] = include_bytes!("../../bpf/forward.bpf.o");
/// Runs of `read_clock`. The one with the smallest error counts.
const CLOCK_PROBES: usize = 16;
/// Length of the frame of such a run. The kernel wants one.
const PROBE_BYTES: usize = 64;

/// The loaded program with its memory. It forwards nothing until it is attached.
#[derive(Debug)]
pub(super) struct Program {
    pub(super) forward: OwnedFd,
    pub(super) memory: Arc<Memory>,
}

/// Returns one more than the highest number that a processor can have.
pub(super) fn processors() -> io::Result<usize> {
    let text = std::fs::read_to_string("/sys/devices/system/cpu/possible")?;
    let highest = text.trim().rsplit(['-', ',']).next().and_then(|last| last.parse::<usize>().ok());
    highest.map(|last| last + 1).ok_or_else(|| io::Error::other("no list of processors in /sys"))
}

impl Program {
    pub(super) fn load(shape: Shape, seed: u64) -> Result<Self, Off> {
        // The parser needs aligned bytes.
        let mut object = Object::parse(&Vec::from(OBJECT)).expect("the embedded object is valid");
        let processors = processors()?;
        let definitions = core::mem::take(&mut object.maps);
        let mut arrays = BTreeMap::new();
        for Array { name, value_bytes, entries } in shape.arrays(processors) {
            let defined = &definitions[name];
            assert_eq!(defined.value_size() as usize, value_bytes, "both know the array `{name}`");
            let entries = u32::try_from(entries).map_err(|_| OffReason::Memory)?;
            arrays.insert(name, bpf::create_map(defined, entries)?);
        }
        let maps =
            arrays.iter().map(|(name, array)| (*name, array.as_raw_fd(), &definitions[*name]));
        object.relocate_maps(maps, &Default::default()).expect("the program has no other arrays");
        let load = |name: &str| {
            let function = &object.functions[&object.programs[name].function_key()];
            bpf::load(Kind::Classifier, "nearstate", &function.instructions)
        };
        let map = |Part { array, offset, bytes }| {
            Region::of_kernel(arrays[array].as_fd(), offset as u64, bytes)
        };
        let memory = Arc::new(Memory::map(shape, processors, seed, map)?);
        set_clock(&load("read_clock")?, &memory)?;
        Ok(Self { forward: load("forward")?, memory })
    }
}

/// Makes the program's clock that of this process. The kernel's own ignores time namespaces.
///
/// The process reads its clock after the program. So the program's clock is a little ahead, and its
/// leases end early, never late.
fn set_clock(read_clock: &OwnedFd, memory: &Memory) -> Result<(), Off> {
    let mut smallest_ns = i64::MAX;
    for _ in 0..CLOCK_PROBES {
        let keeps_token =
            bpf::test_run(read_clock.as_fd(), &mut [0; PROBE_BYTES], &mut [], false)? == 1;
        let offset_ns = boot_now().0.wrapping_sub(memory.probed_clock().0).cast_signed();
        if !keeps_token {
            return Err(io::Error::other("the kernel was built without CONFIG_NET_SCHED").into());
        }
        smallest_ns = smallest_ns.min(offset_ns);
    }
    memory.set_clock_offset(smallest_ns);
    Ok(())
}
