//! The supported commands, with the properties that `COMMAND` reports.

use bytes::Bytes;

use self::Keys::{All, First, Pairs, Two, Zero};
use self::Parser::{Constant, Evaluates, Other, Reads, Writes};
use super::arguments::Unit::{Millis, Seconds, UnixMillis, UnixSeconds};
use super::arguments::{Arguments, Parsed};
use super::parse;
use super::types::{Command, Global, Session, Transaction};
use crate::api::Amount::{self, Float, Integer};
use crate::api::{Condition, HashRead, HashWrite, Read, SetReply, Write};
use crate::resp::Reply;

/// The description of a command.
pub struct Spec {
    /// The name in lower case.
    pub name: &'static str,
    /// The number of words, including the name. A negative number is a minimum.
    arity: i8,
    keys: Keys,
    pub(super) parser: Parser,
}

/// Which arguments are keys.
#[derive(Clone, Copy)]
enum Keys {
    Zero,
    First,
    Two,
    All,
    Pairs,
}

#[derive(Clone, Copy)]
pub(super) enum Parser {
    Reads(fn(&mut Arguments) -> Parsed<Read>),
    Writes(fn(&mut Arguments) -> Parsed<Write>),
    Evaluates { has_source: bool, is_read_only: bool },
    Constant(fn(&mut Arguments) -> Parsed<Reply>),
    Other(fn(&mut Arguments) -> Parsed),
}

const fn spec(name: &'static str, arity: i8, keys: Keys, parser: Parser) -> Spec {
    Spec { name, arity, keys, parser }
}

const OK: Parser = Constant(|_| Ok(Reply::Ok));

/// All commands. Lookup is linear, so the most frequent come first.
#[rustfmt::skip]
pub static COMMANDS: &[Spec] = &[
    spec("get", 2, First, Reads(|args| Ok(Read::Get(args.next()?)))),
    spec("set", -3, First, Writes(parse::set)),
    spec("incr", 2, First, Writes(|args| increment(args.next()?, Integer(1)))),
    spec("del", -2, All, Writes(|args| Ok(Write::Delete(args.rest())))),
    spec("setnx", 3, First, Writes(|args| parse::set_if(args, Condition::Absent, SetReply::Flag))),
    spec("getset", 3, First, Writes(|args| {
        parse::set_if(args, Condition::Always, SetReply::Previous)
    })),
    spec("setex", 4, First, Writes(|args| parse::set_expiring(args, Seconds))),
    spec("psetex", 4, First, Writes(|args| parse::set_expiring(args, Millis))),
    spec("getdel", 2, First, Writes(|args| Ok(Write::GetDelete(args.next()?)))),
    spec("getex", -2, First, Writes(parse::get_expire)),
    spec("append", 3, First, Writes(|args| Ok(Write::Append(args.next()?, args.next()?)))),
    spec("strlen", 2, First, Reads(|args| Ok(Read::Length(args.next()?)))),
    spec("getrange", 4, First, Reads(parse::get_range)),
    spec("substr", 4, First, Reads(parse::get_range)),
    spec("setrange", 4, First, Writes(parse::set_range)),
    spec("mget", -2, All, Reads(|args| Ok(Read::GetMany(args.rest())))),
    spec("mset", -3, Pairs, Writes(parse::set_many)),
    spec("msetnx", -3, Pairs, Writes(parse::set_many)),
    spec("incrby", 3, First, Writes(|args| increment(args.next()?, Integer(args.integer()?)))),
    spec("decr", 2, First, Writes(|args| increment(args.next()?, Integer(-1)))),
    spec("decrby", 3, First, Writes(parse::decrement)),
    spec("incrbyfloat", 3, First, Writes(|args| increment(args.next()?, Float(args.float()?)))),
    spec("unlink", -2, All, Writes(|args| Ok(Write::Delete(args.rest())))),
    spec("delifeq", 3, First, Writes(|args| Ok(Write::DeleteIfEqual(args.next()?, args.next()?)))),
    spec("delex", -2, First, Writes(parse::delete_if)),
    spec("exists", -2, All, Reads(|args| Ok(Read::Exists(args.rest())))),
    spec("type", 2, First, Reads(|args| Ok(Read::Type(args.next()?)))),
    spec("rename", 3, Two, Writes(|args| parse::rename(args, /* only_if_absent */ false))),
    spec("renamenx", 3, Two, Writes(|args| parse::rename(args, /* only_if_absent */ true))),
    spec("expire", -3, First, Writes(|args| parse::expire(args, Seconds))),
    spec("pexpire", -3, First, Writes(|args| parse::expire(args, Millis))),
    spec("expireat", -3, First, Writes(|args| parse::expire(args, UnixSeconds))),
    spec("pexpireat", -3, First, Writes(|args| parse::expire(args, UnixMillis))),
    spec("ttl", 2, First, Reads(|args| parse::ttl(args, Seconds))),
    spec("pttl", 2, First, Reads(|args| parse::ttl(args, Millis))),
    spec("expiretime", 2, First, Reads(|args| parse::ttl(args, UnixSeconds))),
    spec("pexpiretime", 2, First, Reads(|args| parse::ttl(args, UnixMillis))),
    spec("persist", 2, First, Writes(|args| Ok(Write::Persist(args.next()?)))),
    spec("hset", -4, First, Writes(parse::set_fields)),
    spec("hmset", -4, First, Writes(parse::set_fields)),
    spec("hsetnx", 4, First, Writes(parse::set_fields)),
    spec("hincrby", 4, First, Writes(parse::increment_field)),
    spec("hincrbyfloat", 4, First, Writes(parse::increment_field)),
    spec("hdel", -3, First, Writes(|args| {
        Ok(Write::Hash(args.next()?, HashWrite::Delete(args.rest())))
    })),
    spec("hget", 3, First, Reads(|args| hash(args.next()?, HashRead::Get(args.next()?)))),
    spec("hmget", -3, First, Reads(|args| hash(args.next()?, HashRead::GetMany(args.rest())))),
    spec("hexists", 3, First, Reads(|args| hash(args.next()?, HashRead::Exists(args.next()?)))),
    spec("hstrlen", 3, First, Reads(|args| hash(args.next()?, HashRead::Length(args.next()?)))),
    spec("hlen", 2, First, Reads(|args| hash(args.next()?, HashRead::Count))),
    spec("hgetall", 2, First, Reads(|args| hash(args.next()?, HashRead::All))),
    spec("hkeys", 2, First, Reads(|args| hash(args.next()?, HashRead::Names))),
    spec("hvals", 2, First, Reads(|args| hash(args.next()?, HashRead::Values))),
    spec("hscan", -3, First, Reads(|args| hash(args.next()?, HashRead::Scan(parse::scan(args)?)))),
    spec("eval", -3, Zero, Evaluates { has_source: true, is_read_only: false }),
    spec("evalsha", -3, Zero, Evaluates { has_source: false, is_read_only: false }),
    spec("eval_ro", -3, Zero, Evaluates { has_source: true, is_read_only: true }),
    spec("evalsha_ro", -3, Zero, Evaluates { has_source: false, is_read_only: true }),
    spec("script", -2, Zero, Other(parse::script)),
    spec("multi", 1, Zero, Other(|_| Ok(Command::Transaction(Transaction::Multi)))),
    spec("exec", 1, Zero, Other(|_| Ok(Command::Transaction(Transaction::Exec)))),
    spec("discard", 1, Zero, Other(|_| Ok(Command::Transaction(Transaction::Discard)))),
    spec("watch", -2, All, Writes(|args| Ok(Write::Watch(args.rest())))),
    spec("unwatch", 1, Zero, Other(|_| Ok(Command::Transaction(Transaction::Unwatch)))),
    spec("scan", -2, Zero, Other(|args| Ok(Command::Global(Global::Scan(parse::scan(args)?))))),
    spec("keys", 2, Zero, Other(parse::keys)),
    spec("dbsize", 1, Zero, Other(|_| Ok(Command::Global(Global::DbSize)))),
    spec("flushdb", -1, Zero, Other(parse::flush)),
    spec("flushall", -1, Zero, Other(parse::flush)),
    spec("ping", -1, Zero, Constant(parse::ping)),
    spec("echo", 2, Zero, Constant(|args| args.next().map(Reply::Bulk))),
    spec("time", 1, Zero, Constant(parse::time)),
    spec("hello", -1, Zero, Other(parse::hello)),
    spec("auth", -2, Zero, Other(parse::auth)),
    spec("select", 2, Zero, Constant(parse::select)),
    spec("quit", -1, Zero, Other(|_| Ok(Command::Session(Session::Quit)))),
    spec("client", -2, Zero, Other(parse::client)),
    spec("command", -1, Zero, Other(describe_commands)),
    spec("info", -1, Zero, Other(|args| Ok(Command::Global(Global::Info(args.rest()))))),
    spec("cluster", -2, Zero, Other(parse::cluster)),
    // Clients and test suites send these, and nothing needs to happen.
    spec("config", -2, Zero, Other(parse::config)),
    spec("function", -2, Zero, Other(parse::function)),
    spec("readonly", 1, Zero, OK),
    spec("readwrite", 1, Zero, OK),
    spec("asking", 1, Zero, OK),
];

const fn increment(key: Bytes, amount: Amount) -> Parsed<Write> {
    Ok(Write::Increment(key, amount))
}

const fn hash(key: Bytes, read: HashRead) -> Parsed<Read> {
    Ok(Read::Hash(key, read))
}

fn describe_commands(args: &mut Arguments) -> Parsed {
    let describe = |name: &Bytes| Spec::find(name).map_or(Reply::Null, Spec::describe);
    Ok(Command::Constant(match (args.option().as_deref(), args.len()) {
        (None | Some("info"), 0) => Reply::Array(COMMANDS.iter().map(Spec::describe).collect()),
        (Some("info"), 1..=256) => Reply::Array(args.rest().iter().map(describe).collect()),
        (Some("count"), 0) => Reply::count(COMMANDS.len()),
        (name, _) => return Err(parse::unknown_subcommand(name.unwrap_or_default())),
    }))
}

impl Spec {
    /// Looks up a command by its name, in any case.
    pub fn find(name: &[u8]) -> Option<&'static Self> {
        Self::position(name).map(|position| &COMMANDS[position])
    }

    /// Returns the position of a command in [`COMMANDS`].
    pub(crate) fn position(name: &[u8]) -> Option<usize> {
        COMMANDS.iter().position(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name))
    }

    /// Returns whether it can be part of a transaction, and unless it is one itself, of a script.
    pub(crate) fn is_composable(&self) -> bool {
        !matches!(self.parser, Other(_)) && self.name != "watch"
    }

    pub(crate) fn accepts(&self, words: usize) -> bool {
        let arity = usize::from(self.arity.unsigned_abs());
        words == arity || (self.arity < 0 && words > arity)
    }

    pub(super) fn keys<'a>(&self, request: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> {
        let count = match self.keys {
            Zero => 0,
            First => 1,
            Two => 2,
            All | Pairs => request.len(),
        };
        let step = if matches!(self.keys, Pairs) { 2 } else { 1 };
        request.iter().skip(1).step_by(step).take(count)
    }

    /// Returns the entry of `COMMAND`, from which cluster clients learn the positions of the keys.
    fn describe(&self) -> Reply {
        let flags = match self.parser {
            Reads(_) => vec![Reply::Status("readonly".into())],
            Writes(_) => vec![Reply::Status("write".into())],
            Evaluates { .. } => vec![Reply::Status("movablekeys".into())],
            Constant(_) | Other(_) => Vec::new(),
        };
        let first_last_step = match self.keys {
            Zero => [0, 0, 0],
            First => [1, 1, 1],
            Two => [1, 2, 1],
            All => [1, -1, 1],
            Pairs => [1, -1, 2],
        };
        let mut entry =
            vec![Reply::string(self.name), Reply::Integer(self.arity.into()), Reply::Array(flags)];
        entry.extend(first_last_step.map(Reply::Integer));
        // The ACL categories, tips, key specifications and subcommands.
        entry.resize(10, Reply::Array(Vec::new()));
        Reply::Array(entry)
    }
}
