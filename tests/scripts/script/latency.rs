//! Script commands that set the speed of disks, tasks and the network.

use jraft_sim::plan::text::parse_flag;

use super::interpreter::{CommandResult, Scenario};
use super::words::{Words, parse_micros_range};

const NO_OUTPUT: CommandResult = Ok(String::new());

impl Scenario {
    /// `disk a b log 500ms meta 1ms..5ms`: sets the disk latency of nodes `a` and `b`, separately
    /// for the log and for the metadata (term and vote). The delay occurs twice: before each fsync,
    /// and again before its completion is reported.
    pub(super) fn disk(&mut self, words: &mut Words<'_>) -> CommandResult {
        let nodes = self.parse_nodes(words)?;
        loop {
            let is_log = match words.next_word() {
                Some("log") => true,
                Some("meta") => false,
                Some(other) => return Err(format!("unknown disk {other:?}: expected log or meta")),
                None => return NO_OUTPUT,
            };
            let latency = parse_micros_range(words.word()?)?;
            for &node in &nodes {
                let mut disk = self.world.nodes[node].latency.lock();
                *(if is_log { &mut disk.log } else { &mut disk.meta }) = latency;
            }
        }
    }

    /// `slow-task a 300ms log`: delays each poll of the tasks named `log` on node `a` by 300 ms.
    pub(super) fn slow_task(&mut self, words: &mut Words<'_>) -> CommandResult {
        let (node, delay) = (self.parse_node(words)?, words.duration()?);
        let name = words.rest().join(" ");
        self.world.executor.slow_down(node, &name, delay.as_micros() as u64);
        NO_OUTPUT
    }

    /// `net delay=1ms..20ms loss=100 duplicate=50 tail=20/300ms order=any report-loss=no`: sets the
    /// network behaviour. Probabilities are per mille: with `tail=20/300ms`, 2% of the messages get
    /// an extra delay of at most 300 ms.
    ///
    /// With `report-loss=yes`, the sender of a lost request gets an error instead of a timeout.
    /// `uplink` is each node's outgoing bandwidth in bytes per second. With `queues=one`,
    /// heartbeats and votes share a connection with entries; with `queues=two`, they have their
    /// own.
    pub(super) fn net(&mut self, words: &mut Words<'_>) -> CommandResult {
        let mut profile = self.world.net.links.lock().profile;
        for word in words.rest() {
            let error = || format!("invalid network setting {word:?}");
            let (name, value) = word.split_once('=').ok_or_else(error)?;
            let number = |value: &str| value.parse::<u64>().map_err(|_| error());
            match name {
                "delay" => profile.delay = parse_micros_range(value)?,
                "loss" => profile.loss = number(value)?,
                "duplicate" => profile.duplicate = number(value)?,
                "tail" => {
                    let (probability, max_delay) = value.split_once('/').ok_or_else(error)?;
                    profile.tail = (number(probability)?, parse_micros_range(max_delay)?.1);
                }
                "order" => profile.in_order = parse_flag(value, "fifo", "any")?,
                "report-loss" => profile.reports_loss = parse_flag(value, "yes", "no")?,
                "uplink" => profile.uplink = number(value)?,
                "queues" => profile.shares_one_connection = parse_flag(value, "one", "two")?,
                _ => return Err(error()),
            }
        }
        self.world.set_net_profile(profile);
        NO_OUTPUT
    }

    /// `downlink a b 200000`: limits the bandwidth at which nodes `a` and `b` each receive
    /// requests, in bytes per second.
    pub(super) fn downlink(&mut self, words: &mut Words<'_>) -> CommandResult {
        let (nodes, rate) = (self.parse_nodes(words)?, words.value()?);
        nodes.iter().for_each(|&node| self.world.net.bandwidth[node].downlink.set_rate(rate));
        NO_OUTPUT
    }
}
