//! One of three processes. One thread steps all groups, one appends to a shared log and fsyncs, and
//! all messages for a peer leave in one frame.

use std::collections::HashMap;
use std::io::{BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use protobuf::Message as _;
use raft::prelude::{Config, Entry, Message, MessageType, RawNode};
use raft::{StateRole, storage::MemStorage};
use tokio::sync::oneshot;

const TICK: Duration = Duration::from_millis(100);
const LOG_BYTES: u64 = 64 << 20;

/// A group, the number of its `Ready`, and the messages to send once that is durable.
type Persist = (usize, u64, Vec<Message>);
type LogWrite = (Vec<u8>, Vec<Persist>);

enum Event {
    Propose { group: usize, add: u64, reply: oneshot::Sender<u64> },
    Frame(Vec<u8>),
    Durable(Vec<Persist>),
}

pub struct Member {
    pub groups: usize,
    pub leaders: AtomicUsize,
    pub leads_first_group: AtomicBool,
    events: Sender<Event>,
}

impl Member {
    pub fn start(me: &str, peers: &str, dir: String, groups: usize) -> Arc<Self> {
        let id = peers.split(',').position(|peer| peer == me).unwrap() as u64 + 1;
        let ((events, inbox), (log, writes)) = (channel(), channel());
        let (listener, for_log) = (TcpListener::bind(me).unwrap(), events.clone());
        let member = Arc::new(Self {
            groups,
            leaders: 0.into(),
            leads_first_group: false.into(),
            events: events.clone(),
        });
        spawn(move || {
            for socket in listener.incoming() {
                let events = events.clone();
                spawn(move || read_frames(socket.unwrap(), &events));
            }
        });
        spawn(move || write_log(&dir, &writes, &for_log));
        let state = Loop {
            id,
            groups: (0..groups).map(|_| Group::new(id)).collect(),
            touched: Vec::new(),
            waiting: HashMap::new(),
            last_call: id << 56,
            peers: peers.split(',').map(|peer| (connect(peer), vec![0; 4])).collect(),
        };
        let for_loop = Arc::clone(&member);
        spawn(move || state.run(&for_loop, &inbox, &log));
        member
    }

    /// Adds to the counter of `group`, and returns its new value.
    pub async fn propose(&self, group: usize, add: u64) -> u64 {
        let (reply, response) = oneshot::channel();
        self.events.send(Event::Propose { group, add, reply }).unwrap();
        response.await.unwrap()
    }
}

struct Group {
    node: RawNode<MemStorage>,
    counter: u64,
    proposals: Vec<Entry>,
    is_touched: bool,
}

impl Group {
    fn new(id: u64) -> Self {
        let config = Config {
            id,
            election_tick: 10,
            heartbeat_tick: 1,
            pre_vote: true,
            check_quorum: true,
            max_size_per_msg: 1 << 20,
            ..Config::default()
        };
        let storage = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config, storage, &logger).unwrap();
        Self { node, counter: 0, proposals: Vec::new(), is_touched: false }
    }

    fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }
}

struct Loop {
    id: u64,
    groups: Vec<Group>,
    /// The groups that have had an event in this iteration.
    touched: Vec<usize>,
    waiting: HashMap<u64, oneshot::Sender<u64>>,
    last_call: u64,
    /// Each peer's socket and its next frame, which starts with four bytes for the length.
    peers: Vec<(TcpStream, Vec<u8>)>,
}

impl Loop {
    fn run(mut self, member: &Member, events: &Receiver<Event>, log: &Sender<LogWrite>) {
        let mut next_tick = Instant::now();
        loop {
            let first = events.recv_timeout(next_tick.saturating_duration_since(Instant::now()));
            first.into_iter().chain(events.try_iter()).for_each(|event| self.handle(event));
            if next_tick <= Instant::now() {
                next_tick = Instant::now() + TICK;
                for group in 0..self.groups.len() {
                    if self.groups[group].node.tick() {
                        self.touch(group);
                    }
                }
                member
                    .leaders
                    .store(self.groups.iter().filter(|it| it.is_leader()).count(), Relaxed);
                member.leads_first_group.store(self.groups[0].is_leader(), Relaxed);
            }
            let mut write = LogWrite::default();
            while let Some(group) = self.touched.pop() {
                self.step(group, &mut write);
            }
            for (socket, frame) in self.peers.iter_mut().filter(|(_, frame)| frame.len() > 4) {
                let len = frame.len() as u32 - 4;
                frame[..4].copy_from_slice(&len.to_le_bytes());
                drop(socket.write_all(frame));
                frame.truncate(4);
            }
            if !write.1.is_empty() {
                log.send(write).unwrap();
            }
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Propose { group, add, reply } => {
                self.last_call += 1;
                self.waiting.insert(self.last_call, reply);
                let data = [self.last_call.to_le_bytes(), add.to_le_bytes()].concat().into();
                self.touch(group).proposals.push(Entry { data, ..Entry::default() });
            }
            Event::Frame(frame) => {
                let mut rest = &frame[..];
                while !rest.is_empty() {
                    let number =
                        |at: usize| u32::from_le_bytes(rest[at..at + 4].try_into().unwrap());
                    let [group, len] = [0, 4].map(|at| number(at) as usize);
                    let message = Message::parse_from_bytes(&rest[8..8 + len]).unwrap();
                    drop(self.touch(group).node.step(message));
                    rest = &rest[8 + len..];
                }
            }
            Event::Durable(persists) => {
                for (group, number, messages) in persists {
                    self.touch(group).node.on_persist_ready(number);
                    send(&mut self.peers, group, &messages);
                }
            }
        }
    }

    fn touch(&mut self, group: usize) -> &mut Group {
        if !std::mem::replace(&mut self.groups[group].is_touched, true) {
            self.touched.push(group);
        }
        &mut self.groups[group]
    }

    fn step(&mut self, group: usize, (bytes, persists): &mut LogWrite) {
        let Group { node, counter, proposals, is_touched } = &mut self.groups[group];
        *is_touched = false;
        if !proposals.is_empty() {
            let (msg_type, entries) = (MessageType::MsgPropose, std::mem::take(proposals).into());
            drop(node.step(Message { msg_type, from: self.id, entries, ..Message::default() }));
        }
        if !node.has_ready() {
            return;
        }
        let mut ready = node.ready();
        send(&mut self.peers, group, &ready.take_messages());
        // A follower's proposals need not wait for its disk.
        let is_proposal = |message: &Message| message.msg_type == MessageType::MsgPropose;
        let (forwarded, after_persist): (Vec<_>, _) =
            ready.take_persisted_messages().into_iter().partition(is_proposal);
        send(&mut self.peers, group, &forwarded);
        for entry in ready.take_committed_entries().iter().filter(|it| !it.data.is_empty()) {
            let [call, add] =
                [0, 8].map(|at| u64::from_le_bytes(entry.data[at..at + 8].try_into().unwrap()));
            *counter += add;
            self.waiting.remove(&call).map(|reply| reply.send(*counter));
        }
        ready.entries().iter().for_each(|entry| put_record(bytes, group, entry));
        node.store().wl().append(ready.entries()).unwrap();
        if let Some(state) = ready.hs() {
            if ready.must_sync() {
                put_record(bytes, group, state);
            }
            node.store().wl().set_hardstate(state.clone());
        }
        persists.push((group, ready.number(), after_persist));
        node.advance_append_async(ready);
        node.advance_apply();
    }
}

fn send(peers: &mut [(TcpStream, Vec<u8>)], group: usize, messages: &[Message]) {
    for message in messages {
        put_record(&mut peers[message.to as usize - 1].1, group, message);
    }
}

fn put_record(out: &mut Vec<u8>, group: usize, message: &impl protobuf::Message) {
    out.extend((group as u32).to_le_bytes());
    out.extend(message.compute_size().to_le_bytes());
    message.write_to_vec(out).unwrap();
}

fn connect(peer: &str) -> TcpStream {
    loop {
        match TcpStream::connect(peer) {
            Ok(socket) => return socket.set_nodelay(true).map(|()| socket).unwrap(),
            Err(_) => sleep(TICK),
        }
    }
}

fn read_frames(socket: TcpStream, events: &Sender<Event>) -> std::io::Result<()> {
    let (mut socket, mut len) = (BufReader::with_capacity(1 << 16, socket), [0; 4]);
    loop {
        socket.read_exact(&mut len)?;
        let mut frame = vec![0; u32::from_le_bytes(len) as usize];
        socket.read_exact(&mut frame)?;
        events.send(Event::Frame(frame)).unwrap();
    }
}

/// Appends to one preallocated file, and wraps around at its end.
fn write_log(dir: &str, writes: &Receiver<LogWrite>, events: &Sender<Event>) {
    std::fs::create_dir_all(dir).unwrap();
    let file = std::fs::File::create(format!("{dir}/log")).unwrap();
    file.write_all_at(&vec![0; LOG_BYTES as usize], 0).unwrap();
    file.sync_all().unwrap();
    let mut offset = 0;
    while let Ok((mut bytes, mut persists)) = writes.recv() {
        for (more_bytes, more) in writes.try_iter() {
            bytes.extend(more_bytes);
            persists.extend(more);
        }
        if !bytes.is_empty() {
            bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
            file.write_all_at(&bytes, offset).unwrap();
            file.sync_data().unwrap();
            offset = (offset + bytes.len() as u64) % LOG_BYTES;
        }
        events.send(Event::Durable(persists)).unwrap();
    }
}
