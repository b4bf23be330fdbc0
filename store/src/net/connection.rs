//! One connection after the handshake: sends queued frames, receives requests and responses.
//!
//! All queues are bounded: bytes to send, answers that leave in parts, and requests being served.

use super::answer_parts::{ANSWER_BYTES_MAX, PART_BYTES, PART_MARK, add_part, parts_of};
use super::channel::{Channel, Reader, Writer, invalid};
use super::cluster_key::Secret;
use super::connection_room::IdleConnection;
use super::frame::{self, Frame, FrameKind};
use super::messages::{APP_BYTES_MAX, NotServed, Request, Response, WireError};
use super::refusal_counts::{RefusalCounts, RefusalReason};
use crate::consensus::CallError;
use crate::host::clock::{boot_now, on_beat};
use crate::host::lock::lock;
use crate::types::{NodeId, Time};
use core::any::Any;
use core::pin::{Pin, pin};
use core::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use core::task::{Context, Poll};
use core::time::Duration;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rkyv::util::AlignedVec;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

/// Bytes in the send queue above which no further message is accepted.
const QUEUE_BYTES_MAX: usize = 32 << 20;
const _: () = assert!(ANSWER_BYTES_MAX <= QUEUE_BYTES_MAX);
/// Requests of one connection that may be served at a time.
const SERVING_MAX: usize = 4096;
/// Network cards that one node may connect: one for each of its packet threads.
const CARDS_MAX: usize = 64;
/// Time without sending after which a connection sends a keepalive.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(50);
/// After this silence a keepalive is overdue, although it waits for the next heartbeat.
pub(crate) const OVERDUE_MS: u64 = 70;
/// Time without receiving, at least this and at most twice this, after which a connection is
/// closed. After a network cut, TCP retransmits ever more rarely; a new connection works as soon as
/// the network does.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(700);
/// Interval between the checks whether a replaced connection is idle. The other end begins no more
/// requests on it after one interval.
const IDLE_CHECK: Duration = Duration::from_secs(1);

/// The sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// A node of the cluster.
    Node(NodeId),
    /// A client, which is not a member of the cluster.
    Client,
}

/// Keeps the other end of a network card's connection alive.
pub(crate) type AcceptedCard = Box<dyn Any + Send + Sync>;

/// Serves requests. Called on the connection's task in the order of arrival. An implementation must
/// not block; it can answer later.
pub(crate) trait Serve: Send + Sync + 'static {
    fn serve(&self, from: Caller, request: Request, answer: Responder);
}

/// A response as it has arrived.
#[derive(Debug)]
enum Received {
    /// The body of one frame, not validated yet.
    Frame(AlignedVec),
    /// An answer that has come in parts.
    Parts(Vec<u8>),
}

/// A request that awaits its response.
#[derive(Debug)]
struct Waiting {
    sender: oneshot::Sender<Received>,
    /// The parts of the answer so far.
    parts: Vec<u8>,
}

/// A connection after its handshake, with its send queue and the requests that await a response.
#[derive(Debug)]
pub(crate) struct Connection {
    caller: Caller,
    /// The cluster's key with which the connection was opened.
    key: Option<Secret>,
    queue: Mutex<Vec<u8>>,
    wake: Notify,
    /// Signals that the writer has taken a full part out of the queue, or that it has ended.
    has_room: Notify,
    /// One permit for each byte of the answers that leave in parts.
    long_answers: Semaphore,
    /// Signals that another connection has replaced this one.
    replaced: Notify,
    pending: Mutex<BTreeMap<u64, Waiting>>,
    next_id: AtomicU64,
    serving: AtomicUsize,
    closed: AtomicBool,
    last_received: Arc<AtomicU64>,
    refusals: Arc<RefusalCounts>,
    /// Network cards of the other end that may read this node's memory, by their number.
    cards: Mutex<Vec<(u32, AcceptedCard)>>,
}

impl Connection {
    pub(crate) fn new(
        caller: Caller,
        key: Option<Secret>,
        last_received: Arc<AtomicU64>,
        refusals: Arc<RefusalCounts>,
    ) -> Arc<Self> {
        Arc::new(Self {
            caller,
            key,
            queue: Mutex::default(),
            wake: Notify::new(),
            has_room: Notify::new(),
            long_answers: Semaphore::new(QUEUE_BYTES_MAX),
            replaced: Notify::new(),
            pending: Mutex::default(),
            next_id: AtomicU64::new(1),
            serving: AtomicUsize::new(0),
            closed: AtomicBool::new(false),
            last_received,
            refusals,
            cards: Mutex::default(),
        })
    }

    pub(crate) const fn caller(&self) -> Caller {
        self.caller
    }

    pub(crate) const fn key(&self) -> Option<Secret> {
        self.key
    }

    /// Ends the connection once all its requests are answered. The caller has another connection
    /// for new ones.
    pub(crate) fn end_when_idle(&self) {
        self.replaced.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    /// Closes the connection. Requests that await a response fail, and network cards of the other
    /// end can no longer read this node's memory.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        lock(&self.pending).clear();
        lock(&self.cards).clear();
        self.has_room.notify_waiters();
        self.wake.notify_one();
    }

    /// Keeps a card of the other end connected as long as this connection. Returns `false` if there
    /// are too many.
    fn keep_card(&self, number: u32, card: AcceptedCard) -> bool {
        let mut cards = lock(&self.cards);
        cards.retain(|(other, _)| *other != number);
        // Checked under the lock, because `close` sets the flag before it empties the list.
        let has_room = cards.len() < CARDS_MAX && !self.is_closed();
        if has_room {
            cards.push((number, card));
        }
        has_room
    }

    /// Queues a request. The returned [`Pending`] resolves to the response.
    pub(crate) fn begin(self: &Arc<Self>, request: &Request) -> Result<Pending, CallError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        {
            let mut pending = lock(&self.pending);
            // Checked under the lock, because `close` sets the flag before it empties the map.
            if self.is_closed() {
                return Err(CallError::Broken);
            }
            pending.insert(id, Waiting { sender, parts: Vec::new() });
        }
        let pending = Pending { connection: self.clone(), id, receiver };
        match self.push(FrameKind::Request, id, |out| request.append_to(out)) {
            Ok(true) => Ok(pending),
            Ok(false) => {
                self.refusals.count(RefusalReason::QueueFull);
                Err(CallError::Busy)
            }
            Err(error) => Err(CallError::Garbage(error.to_string())),
        }
    }

    /// Appends a message to the send queue. Returns `false` if the queue is full.
    fn push(
        &self,
        kind: FrameKind,
        id: u64,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), WireError>,
    ) -> Result<bool, WireError> {
        let mut queue = lock(&self.queue);
        if queue.len() > QUEUE_BYTES_MAX {
            return Ok(false);
        }
        frame::encode_with(kind, id, &mut queue, write)?;
        drop(queue);
        self.wake.notify_one();
        Ok(true)
    }

    fn respond(&self, id: u64, response: &Response) {
        let sent = self.push(FrameKind::Response, id, |out| response.append_to(out));
        let sent = sent.or_else(|error| {
            tracing::error!(%error, "cannot send a response: it is out of bounds");
            self.refusals.count(RefusalReason::Oversize);
            let unknown = Response::NotServed(NotServed::Unknown);
            self.push(FrameKind::Response, id, |out| unknown.append_to(out))
        });
        if !sent.is_ok_and(|sent| sent) {
            // The other end does not read its responses.
            self.close();
        }
    }

    /// Sends the parts of an answer. Other messages pass between them.
    async fn send_parts(&self, id: u64, answer: &[u8]) {
        for part in parts_of(answer) {
            self.until_room().await;
            let write = |out: &mut Vec<u8>| {
                out.extend_from_slice(&part);
                Ok(())
            };
            if self.is_closed() || self.push(FrameKind::Response, id | PART_MARK, write) != Ok(true)
            {
                return self.close();
            }
        }
    }

    /// Waits until the queue has less than one part, or the connection is closed.
    async fn until_room(&self) {
        loop {
            let has_room = self.has_room.notified();
            if self.is_closed() || lock(&self.queue).len() < PART_BYTES {
                return;
            }
            has_room.await;
        }
    }

    fn receive_part(&self, id: u64, body: &[u8]) -> Result<(), WireError> {
        let mut pending = lock(&self.pending);
        if let Some(waiting) = pending.get_mut(&id)
            && add_part(&mut waiting.parts, body)?
            && let Some(Waiting { sender, parts }) = pending.remove(&id)
        {
            let _ = sender.send(Received::Parts(parts));
        }
        Ok(())
    }

    fn handle_frame(
        self: &Arc<Self>,
        frame: Frame,
        serve: &Weak<dyn Serve>,
    ) -> Result<(), WireError> {
        match frame.kind {
            FrameKind::Response if frame.id & PART_MARK != 0 => {
                self.receive_part(frame.id & !PART_MARK, &frame.body)
            }
            FrameKind::Response => {
                // The caller may have timed out and removed its entry.
                let waiting = lock(&self.pending).remove(&frame.id);
                if let Some(Waiting { sender, .. }) = waiting {
                    let _ = sender.send(Received::Frame(frame.body));
                }
                Ok(())
            }
            FrameKind::Request => {
                let request = Request::decode(&frame.body)?;
                let serving = self.serving.fetch_add(1, Ordering::Relaxed);
                let answer = Responder { connection: self.clone(), id: frame.id, sent: false };
                match serve.upgrade() {
                    _ if serving >= SERVING_MAX => {
                        answer.send(&Response::NotServed(NotServed::Busy));
                    }
                    Some(serve) => serve.serve(self.caller, request, answer),
                    None => answer.send(&Response::NotServed(NotServed::Stopped)),
                }
                Ok(())
            }
            FrameKind::Hello | FrameKind::Seal => Err(WireError::Bounds("a second hello")),
        }
    }
}

impl IdleConnection for Connection {
    fn idle_since(&self) -> Option<Time> {
        let is_idle = self.serving.load(Ordering::Relaxed) == 0;
        is_idle.then(|| Time(self.last_received.load(Ordering::Relaxed)))
    }

    fn end(&self) {
        self.refusals.count(RefusalReason::NoRoom);
        self.close();
    }
}

/// The obligation to answer one request. Dropping it unanswered sends [`NotServed::Unknown`].
#[derive(Debug)]
pub(crate) struct Responder {
    connection: Arc<Connection>,
    id: u64,
    sent: bool,
}

impl Responder {
    pub(crate) fn send(mut self, response: &Response) {
        self.connection.refusals.count_answer(response);
        self.sent = true;
        self.connection.respond(self.id, response);
    }

    /// Sends an answer of the crates above the store, in parts if necessary. `refusal` is for a
    /// caller that cannot get an answer of this size.
    pub(crate) async fn send_answer(
        mut self,
        answer: Vec<u8>,
        refusal: impl FnOnce(&[u8]) -> Option<Vec<u8>>,
    ) {
        if answer.len() <= APP_BYTES_MAX {
            return self.send(&Response::App(answer));
        }
        let connection = self.connection.clone();
        if answer.len() > ANSWER_BYTES_MAX {
            tracing::error!(bytes = answer.len(), "refused a request: its answer is too large");
            self.count(RefusalReason::Oversize);
        } else if let Ok(_held) = connection.long_answers.try_acquire_many(answer.len() as u32) {
            connection.send_parts(self.id, &answer).await;
        } else {
            return self.send(&Response::NotServed(NotServed::Busy));
        }
        let end = refusal(&answer).map_or(Response::NotServed(NotServed::Unknown), Response::App);
        self.sent = true;
        connection.respond(self.id, &end);
    }

    /// Answers that the request is malformed, and counts it under a more precise reason.
    pub(crate) fn refuse(mut self, reason: RefusalReason) {
        self.count(reason);
        self.sent = true;
        self.connection.respond(self.id, &Response::NotServed(NotServed::Malformed));
    }

    /// Keeps a network card of the sender connected as long as the connection. Returns `false` if
    /// there are too many.
    pub(crate) fn keep_card(&self, number: u32, card: AcceptedCard) -> bool {
        self.connection.keep_card(number, card)
    }

    /// Counts a refusal that the response itself does not show.
    pub(crate) fn count(&self, reason: RefusalReason) {
        self.connection.refusals.count(reason);
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if !self.sent {
            self.count(RefusalReason::Unknown);
            self.connection.respond(self.id, &Response::NotServed(NotServed::Unknown));
        }
        self.connection.serving.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A response that is awaited. Dropping it abandons the request.
#[derive(Debug)]
pub(crate) struct Pending {
    connection: Arc<Connection>,
    id: u64,
    receiver: oneshot::Receiver<Received>,
}

impl Pending {
    pub(crate) async fn within(self, timeout: Duration) -> Result<Response, CallError> {
        tokio::time::timeout(timeout, self).await.unwrap_or(Err(CallError::Timeout))
    }
}

impl Future for Pending {
    type Output = Result<Response, CallError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.receiver).poll(context).map(|received| match received {
            Ok(Received::Frame(body)) => {
                Response::decode(&body).map_err(|error| CallError::Garbage(error.to_string()))
            }
            Ok(Received::Parts(answer)) => Ok(Response::App(answer)),
            Err(_) => Err(CallError::Broken),
        })
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        lock(&self.connection.pending).remove(&self.id);
    }
}

/// Runs a connection until it is closed or breaks. An error means that invalid data was received.
pub(crate) async fn run(
    connection: &Arc<Connection>,
    channel: Channel,
    serve: &Weak<dyn Serve>,
) -> io::Result<()> {
    let (reader, writer) = channel.split();
    let is_over = async {
        tokio::select! {
            () = until_replaced_and_idle(connection) => {}
            () = until_silent(connection) => {
                let is_client = matches!(connection.caller, Caller::Client);
                tracing::debug!(is_client, "closed a connection: nothing was received in time");
            }
        }
    };
    tokio::select! {
        ended = read_loop(connection, reader, serve) => ended,
        () = write_loop(connection, writer) => Ok(()),
        () = rare(is_over) => Ok(()),
    }
}

/// Waits for a rare event in a task that wakes for each message. The event has a waker of its own,
/// so other wake-ups do not poll it.
pub(super) async fn rare(event: impl Future<Output = ()>) {
    FuturesUnordered::from_iter([event]).next().await;
}

/// Resolves when another connection has replaced this one and all requests are answered.
async fn until_replaced_and_idle(connection: &Connection) {
    connection.replaced.notified().await;
    loop {
        sleep_until(Instant::now() + IDLE_CHECK).await;
        let is_serving = connection.serving.load(Ordering::Relaxed) > 0;
        let is_idle = !is_serving && lock(&connection.pending).is_empty();
        if is_idle && lock(&connection.queue).is_empty() {
            return;
        }
    }
}

/// Resolves when a node has sent nothing for too long. Clients may be silent.
async fn until_silent(connection: &Connection) {
    if connection.caller == Caller::Client {
        return core::future::pending().await;
    }
    loop {
        let last_received = connection.last_received.load(Ordering::Relaxed);
        sleep_until(Instant::now() + SILENCE_TIMEOUT).await;
        // This process may have been suspended: data that arrived meanwhile is read first.
        sleep_until(Instant::now() + KEEPALIVE_INTERVAL).await;
        if connection.last_received.load(Ordering::Relaxed) == last_received {
            return;
        }
    }
}

async fn read_loop(
    connection: &Arc<Connection>,
    mut reader: Reader,
    serve: &Weak<dyn Serve>,
) -> io::Result<()> {
    loop {
        while let Some(frame) = reader.next_frame()? {
            connection.handle_frame(frame, serve).map_err(invalid)?;
        }
        match reader.receive().await {
            Ok(true) => connection.last_received.store(boot_now().0, Ordering::Relaxed),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(error),
            Ok(false) | Err(_) => return Ok(()),
        }
    }
}

async fn write_loop(connection: &Connection, mut writer: Writer) {
    let mut bytes = Vec::new();
    // One timer for all keepalives: postponing a timer is cheap, creating one wakes the timer
    // thread.
    let mut keepalive = pin!(sleep_until(Instant::now() + on_beat(KEEPALIVE_INTERVAL)));
    while !connection.is_closed() {
        bytes.clear();
        core::mem::swap(&mut bytes, &mut *lock(&connection.queue));
        if bytes.len() >= PART_BYTES {
            connection.has_room.notify_waiters();
        }
        if !bytes.is_empty() {
            if writer.write(&bytes).await.is_err() {
                return;
            }
            keepalive.as_mut().reset(Instant::now() + on_beat(KEEPALIVE_INTERVAL));
            continue;
        }
        tokio::select! {
            biased;
            // The runtime runs a newly woken task before those that are already waiting. Many of
            // the waiting tasks may be about to send, because all groups of a node send heartbeats
            // at the same moment. They run first, so that one system call sends all their messages.
            () = connection.wake.notified() => yield_now().await,
            () = &mut keepalive => {
                keepalive.as_mut().reset(Instant::now() + on_beat(KEEPALIVE_INTERVAL));
                if matches!(connection.caller, Caller::Node(_)) {
                    // A keepalive: no request has the id 0, so the receiver ignores this response.
                    connection.respond(0, &Response::NotServed(NotServed::Busy));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::world::Stream;
    use tokio::io::{AsyncWrite, DuplexStream, duplex, split};
    use tokio::sync::Barrier;

    struct NeverAnswers;

    impl Serve for NeverAnswers {
        fn serve(&self, _: Caller, _: Request, _: Responder) {}
    }

    /// Runs one end of a connection for ten seconds of simulated time. Returns whether it closed
    /// the connection.
    async fn disconnects(caller: Caller, stream: DuplexStream) -> bool {
        let serve: Arc<dyn Serve> = Arc::new(NeverAnswers);
        let connection = Connection::new(caller, None, Arc::default(), Arc::default());
        let (read, write) = split(stream);
        let channel = Channel::new(Stream { read: Box::new(read), write: Box::new(write) });
        let serve = Arc::downgrade(&serve);
        let ended = run(&connection, channel, &serve);
        tokio::time::timeout(Duration::from_secs(10), ended).await.is_ok()
    }

    /// Accepts all bytes and counts the writes.
    struct Counting(Arc<AtomicUsize>);

    impl AsyncWrite for Counting {
        fn poll_write(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.0.fetch_add(1, Ordering::SeqCst);
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    /// Runs on a node's runtime, where all groups send heartbeats at the same moment.
    #[test]
    #[expect(clippy::disallowed_methods, reason = "it plays the driver")]
    fn requests_of_many_tasks_are_sent_in_few_writes() {
        const TASKS: usize = 50;
        let writes = Arc::new(AtomicUsize::new(0));
        let counted = writes.clone();
        let asked = Connection::new(Caller::Client, None, Arc::default(), Arc::default());
        let runtime = crate::server::driver::runtime().unwrap();
        let all = runtime.spawn(async move {
            let (read, _silent) = duplex(64);
            let channel =
                Channel::new(Stream { read: Box::new(read), write: Box::new(Counting(counted)) });
            let connection = asked.clone();
            let running = tokio::spawn(async move {
                let serve: Arc<dyn Serve> = Arc::new(NeverAnswers);
                run(&connection, channel, &Arc::downgrade(&serve)).await
            });
            let start = Arc::new(Barrier::new(TASKS));
            let tasks = (0..TASKS).map(|_| {
                let start = start.clone();
                let asked = asked.clone();
                tokio::spawn(async move {
                    start.wait().await;
                    asked.begin(&Request::App(vec![1])).map(drop)
                })
            });
            for task in tasks.collect::<Vec<_>>() {
                task.await.unwrap().unwrap();
            }
            while !lock(&asked.queue).is_empty() {
                yield_now().await;
            }
            running.abort();
        });
        runtime.block_on(all).unwrap();
        let writes = writes.load(Ordering::SeqCst);
        assert!((1..TASKS / 5).contains(&writes), "{writes} writes of {TASKS} requests");
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_node_is_disconnected_and_one_with_keepalives_is_not() {
        let node = |id| Caller::Node(NodeId(id));
        let (here, _silent) = duplex(1 << 20);
        assert!(disconnects(node(2), here).await, "a silent node is disconnected");
        let (here, _silent) = duplex(1 << 20);
        assert!(!disconnects(Caller::Client, here).await, "a silent client stays connected");
        let (here, there) = duplex(1 << 20);
        tokio::select! {
            biased;
            ended = disconnects(node(2), here) => assert!(!ended, "it sends keepalives"),
            ended = disconnects(node(1), there) => assert!(!ended, "it sends keepalives"),
        }
    }

    const TOO_LARGE: &[u8] = b"too large";

    fn answer_of(bytes: usize) -> Vec<u8> {
        // The length of the pattern divides no part, so parts in the wrong order would show.
        let mut answer = Vec::from_iter(0..251).repeat(bytes / 251 + 1);
        answer.truncate(bytes);
        answer
    }

    fn ask_for(bytes: usize) -> Request {
        Request::App(bytes.to_le_bytes().to_vec())
    }

    /// Answers with as many bytes as the request names.
    struct AnswersAsAsked;

    impl Serve for AnswersAsAsked {
        #[expect(clippy::disallowed_methods, reason = "it plays the server")]
        fn serve(&self, _: Caller, request: Request, answer: Responder) {
            let Request::App(bytes) = request else { return };
            let bytes = answer_of(usize::from_le_bytes(bytes.try_into().unwrap()));
            tokio::spawn(answer.send_answer(bytes, |_| Some(TOO_LARGE.to_vec())));
        }
    }

    fn channel_of(stream: DuplexStream) -> Channel {
        let (read, write) = split(stream);
        Channel::new(Stream { read: Box::new(read), write: Box::new(write) })
    }

    #[expect(clippy::disallowed_methods, reason = "it plays the driver")]
    fn running(stream: DuplexStream) -> Arc<Connection> {
        let connection = Connection::new(Caller::Client, None, Arc::default(), Arc::default());
        let own = connection.clone();
        tokio::spawn(async move {
            let serve: Arc<dyn Serve> = Arc::new(AnswersAsAsked);
            run(&own, channel_of(stream), &Arc::downgrade(&serve)).await.unwrap();
            own.close();
        });
        connection
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_of_any_size_arrives_or_is_refused_at_once() {
        let (here, there) = duplex(1 << 16);
        let [asker, server] = [here, there].map(running);
        let ask = |bytes| asker.begin(&ask_for(bytes)).unwrap().within(Duration::from_secs(1));
        let sizes = [0, APP_BYTES_MAX, APP_BYTES_MAX + 1, 9 * PART_BYTES, ANSWER_BYTES_MAX];
        for (answer, bytes) in sizes.map(ask).into_iter().zip(sizes) {
            assert!(answer.await == Ok(Response::App(answer_of(bytes))), "{bytes} bytes");
        }
        assert_eq!(server.refusals.of(RefusalReason::Oversize), 0);
        assert_eq!(ask(ANSWER_BYTES_MAX + 1).await, Ok(Response::App(TOO_LARGE.to_vec())));
        assert_eq!(server.refusals.of(RefusalReason::Oversize), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_knows_no_parts_gets_a_refusal_and_short_answers_do_not_wait() {
        let (here, there) = duplex(1 << 16);
        let _server = running(there);
        let (mut reader, mut writer) = channel_of(here).split();
        let mut requests = Vec::new();
        for (id, bytes) in [(1, 2 * APP_BYTES_MAX), (2, 3)] {
            frame::encode(FrameKind::Request, id, &ask_for(bytes).encode().unwrap(), &mut requests);
        }
        writer.write(&requests).await.unwrap();
        let mut responses = Vec::new();
        while responses.len() < 2 {
            match reader.next_frame().unwrap() {
                Some(Frame { id: id @ (1 | 2), body, .. }) => {
                    responses.push((id, Response::decode(&body).unwrap()));
                }
                Some(other) => assert_eq!(other.kind, FrameKind::Response),
                None => assert!(reader.receive().await.unwrap()),
            }
        }
        let expected = [(2, Response::App(answer_of(3))), (1, Response::App(TOO_LARGE.to_vec()))];
        assert_eq!(responses, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn long_answers_that_wait_for_one_caller_have_a_limit() {
        let (here, there) = duplex(1 << 16);
        let [asker, server] = [here, there].map(running);
        let _held = server.long_answers.try_acquire_many((QUEUE_BYTES_MAX - APP_BYTES_MAX) as u32);
        let answer = asker.begin(&ask_for(APP_BYTES_MAX + 1)).unwrap().await;
        assert_eq!(answer, Ok(Response::NotServed(NotServed::Busy)));
        assert_eq!(server.refusals.of(RefusalReason::Busy), 1);
    }
}
