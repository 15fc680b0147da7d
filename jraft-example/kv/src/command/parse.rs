//! The parsers of the commands with options. The number of arguments is already checked.

use bytes::Bytes;

use super::arguments::{Arguments, Parsed, Unit, excerpt, slots_of, syntax_error};
use super::types::{Command, Credentials, Global, Session};
use crate::api::{Amount, HashWrite, Program, Scan, Script, Step};
use crate::api::{Condition, ExpireCondition, Read, SetReply, TtlChange, Write};
use crate::limits::{MAX_PATTERN_BYTES, MAX_SCRIPT_BYTES};
use crate::resp::{Protocol, Reply};

/// Redis stops matching, and finds nothing, if a pattern has more `*` than this.
const MAX_PATTERN_STARS: usize = 1000;
const MAX_CLIENT_NAME_BYTES: usize = 256;

/// The option of `SET` or `GETEX` that affects the expiry. As in Redis, it may be repeated, and its
/// time is validated after the syntax of the whole command.
#[derive(Default)]
struct TtlOption {
    name: Option<String>,
    time: Option<(Bytes, Unit)>,
}

impl TtlOption {
    /// Parses the option `name`. `flag` is the command's option that takes no time.
    fn parse(&mut self, name: String, flag: &str, args: &mut Arguments) -> Parsed<()> {
        if self.name.as_ref().is_some_and(|earlier| *earlier != name) {
            return Err(syntax_error());
        }
        self.time = match name.as_str() {
            "ex" => Some((args.next()?, Unit::Seconds)),
            "px" => Some((args.next()?, Unit::Millis)),
            "exat" => Some((args.next()?, Unit::UnixSeconds)),
            "pxat" => Some((args.next()?, Unit::UnixMillis)),
            _ if name == flag => None,
            _ => return Err(syntax_error()),
        };
        self.name = Some(name);
        Ok(())
    }

    fn finish(self, args: &Arguments, default: TtlChange, flag: TtlChange) -> Parsed<TtlChange> {
        match self.time {
            Some((time, unit)) => args.positive_ttl(&time, unit).map(TtlChange::Set),
            None if self.name.is_some() => Ok(flag),
            None => Ok(default),
        }
    }
}

pub(super) fn set(args: &mut Arguments) -> Parsed<Write> {
    let key = args.next()?;
    let value = args.next()?;
    if args.len() == 0 {
        return Ok(Write::Put(key, value));
    }

    let mut condition = Condition::Always;
    let mut ttl = TtlOption::default();
    let mut reply = SetReply::Status;
    while let Some(option) = args.option() {
        match (option.as_str(), &condition) {
            ("nx", Condition::Always | Condition::Absent) => condition = Condition::Absent,
            ("xx", Condition::Always | Condition::Present) => condition = Condition::Present,
            ("ifeq", Condition::Always) => condition = Condition::Equal(args.next()?),
            ("get", _) => reply = SetReply::Previous,
            _ => ttl.parse(option, "keepttl", args)?,
        }
    }
    let ttl = ttl.finish(args, TtlChange::Clear, TtlChange::Keep)?;
    Ok(Write::Set { key, value, condition, ttl, reply })
}

pub(super) fn set_if(args: &mut Arguments, condition: Condition, reply: SetReply) -> Parsed<Write> {
    Ok(Write::Set {
        key: args.next()?,
        value: args.next()?,
        condition,
        ttl: TtlChange::Clear,
        reply,
    })
}

pub(super) fn set_expiring(args: &mut Arguments, unit: Unit) -> Parsed<Write> {
    let key = args.next()?;
    let time = args.next()?;
    let value = args.next()?;
    let ttl = TtlChange::Set(args.positive_ttl(&time, unit)?);
    Ok(Write::Set { key, value, condition: Condition::Always, ttl, reply: SetReply::Status })
}

pub(super) fn set_many(args: &mut Arguments) -> Parsed<Write> {
    Ok(Write::SetMany { pairs: args.pairs()?, only_if_absent: args.command == "msetnx" })
}

pub(super) fn set_fields(args: &mut Arguments) -> Parsed<Write> {
    let key = args.next()?;
    let pairs = args.pairs()?;
    let only_if_absent = args.command == "hsetnx";
    let returns_ok = args.command == "hmset";
    Ok(Write::Hash(key, HashWrite::Set { pairs, only_if_absent, returns_ok }))
}

pub(super) fn increment_field(args: &mut Arguments) -> Parsed<Write> {
    let key = args.next()?;
    let name = args.name()?;
    let amount = if args.command == "hincrbyfloat" {
        Amount::Float(args.float()?)
    } else {
        Amount::Integer(args.integer()?)
    };
    if matches!(amount, Amount::Float(number) if number.is_infinite()) {
        return Err(Reply::error("value is NaN or Infinity"));
    }
    Ok(Write::Hash(key, HashWrite::Increment(name, amount)))
}

pub(super) fn get_expire(args: &mut Arguments) -> Parsed<Write> {
    let key = args.next()?;
    let mut ttl = TtlOption::default();
    while let Some(option) = args.option() {
        ttl.parse(option, "persist", args)?;
    }
    Ok(Write::GetExpire(key, ttl.finish(args, TtlChange::Keep, TtlChange::Clear)?))
}

pub(super) fn get_range(args: &mut Arguments) -> Parsed<Read> {
    Ok(Read::GetRange { key: args.next()?, start: args.integer()?, end: args.integer()? })
}

pub(super) fn set_range(args: &mut Arguments) -> Parsed<Write> {
    let key = args.next()?;
    let offset = args.integer()?.try_into().map_err(|_| Reply::error("offset is out of range"))?;
    Ok(Write::SetRange { key, offset, value: args.next()? })
}

pub(super) fn decrement(args: &mut Arguments) -> Parsed<Write> {
    let key = args.next()?;
    let Some(amount) = args.integer()?.checked_neg() else {
        return Err(Reply::error("decrement would overflow"));
    };
    Ok(Write::Increment(key, Amount::Integer(amount)))
}

/// The name of `DELIFEQ` in Redis 8, whose clients lack Valkey's.
pub(super) fn delete_if(args: &mut Arguments) -> Parsed<Write> {
    let key = args.next()?;
    match (args.option().as_deref(), args.len()) {
        (None, _) => Ok(Write::Delete(vec![key])),
        (Some("ifeq"), 1) => Ok(Write::DeleteIfEqual(key, args.next()?)),
        _ => Err(syntax_error()),
    }
}

pub(super) fn rename(args: &mut Arguments, only_if_absent: bool) -> Parsed<Write> {
    Ok(Write::Rename { from: args.next()?, to: args.next()?, only_if_absent })
}

pub(super) fn expire(args: &mut Arguments, unit: Unit) -> Parsed<Write> {
    use ExpireCondition::{Earlier, Expiring, Later, Permanent};
    let key = args.next()?;
    let time = args.next()?;
    let mut conditions = Vec::new();
    for option in args.rest() {
        let condition = match excerpt(&option).to_ascii_lowercase().as_str() {
            "nx" => Permanent,
            "xx" => Expiring,
            "gt" => Later,
            "lt" => Earlier,
            _ => return Err(Reply::error(format!("Unsupported option {}", excerpt(&option)))),
        };
        if !conditions.contains(&condition) {
            conditions.push(condition);
        }
    }
    if conditions.contains(&Permanent) && conditions.len() > 1 {
        Err(Reply::error("NX and XX, GT or LT options at the same time are not compatible"))
    } else if conditions.contains(&Later) && conditions.contains(&Earlier) {
        Err(Reply::error("GT and LT options at the same time are not compatible"))
    } else {
        Ok(Write::Expire(key, args.ttl(&time, unit)?, conditions))
    }
}

pub(super) fn ttl(args: &mut Arguments, unit: Unit) -> Parsed<Read> {
    let absolute = matches!(unit, Unit::UnixSeconds | Unit::UnixMillis);
    let in_seconds = matches!(unit, Unit::Seconds | Unit::UnixSeconds);
    Ok(Read::Ttl { key: args.next()?, absolute, in_seconds })
}

/// Returns the pattern, or `None` if it can match nothing.
fn pattern(args: &mut Arguments) -> Parsed<Option<Bytes>> {
    let pattern = args.next()?;
    if pattern.iter().filter(|byte| **byte == b'*').count() > MAX_PATTERN_STARS {
        Ok(None)
    } else if pattern.len() > MAX_PATTERN_BYTES {
        Err(Reply::too_large("the pattern", MAX_PATTERN_BYTES))
    } else {
        Ok(Some(pattern))
    }
}

pub(super) fn keys(args: &mut Arguments) -> Parsed {
    Ok(match pattern(args)? {
        Some(pattern) => Command::Global(Global::Keys(pattern)),
        None => Command::Constant(Reply::Array(Vec::new())),
    })
}

pub(super) fn scan(args: &mut Arguments) -> Parsed<Scan> {
    let cursor = str::from_utf8(&args.next()?).ok().and_then(|cursor| cursor.parse().ok());
    let cursor = cursor.ok_or_else(|| Reply::error("invalid cursor"))?;
    let mut scan = Scan { cursor, count: 10, ..Scan::default() };
    while let Some(option) = args.option() {
        match option.as_str() {
            "count" => match args.integer()? {
                number @ 1.. => scan.count = number.unsigned_abs(),
                _ => return Err(syntax_error()),
            },
            "type" if args.command == "scan" => {
                scan.type_name = Some(args.option().ok_or_else(syntax_error)?)
            }
            "match" => match pattern(args)? {
                // Nothing can match, so start after the last name.
                None => scan.cursor = u64::MAX,
                pattern => scan.pattern = pattern,
            },
            _ => return Err(syntax_error()),
        }
    }
    Ok(scan)
}

pub(super) fn eval(args: &mut Arguments, has_source: bool, is_read_only: bool) -> Parsed {
    let script = if has_source {
        script_source(args)?
    } else {
        Script { sha: args.option().unwrap_or_default(), ..Script::default() }
    };

    let key_count = args.integer()?;
    let mut keys = args.rest();
    let arguments = match usize::try_from(key_count) {
        Ok(count) if count <= keys.len() => keys.split_off(count),
        Ok(_) => return Err(Reply::error("Number of keys can't be greater than number of args")),
        Err(_) => return Err(Reply::error("Number of keys can't be negative")),
    };
    let slots = slots_of(keys.iter())?;
    let steps = vec![Step::Script(Script { keys, arguments, is_read_only, ..script })];
    Ok(Command::Program(Program { slots, watched: None, steps }))
}

fn script_source(args: &mut Arguments) -> Parsed<Script> {
    let source = args.next()?;
    if source.len() > MAX_SCRIPT_BYTES {
        return Err(Reply::too_large("the script", MAX_SCRIPT_BYTES));
    }
    let sha = sha1_smol::Sha1::from(&source).digest().to_string();
    Ok(Script { sha, source: Some(source), ..Script::default() })
}

pub(super) fn script(args: &mut Arguments) -> Parsed {
    Ok(Command::Global(match (args.option().unwrap_or_default().as_str(), args.len()) {
        ("load", 1) => Global::ScriptLoad(script_source(args)?),
        ("exists", 1..) => Global::ScriptExists(std::iter::from_fn(|| args.option()).collect()),
        ("flush", _) => flush(args).map(|_| Global::ScriptFlush)?,
        (name, _) => return Err(unknown_subcommand(name)),
    }))
}

pub(super) fn time(args: &mut Arguments) -> Parsed<Reply> {
    let seconds = args.now_ms / 1000;
    let micros = args.now_ms % 1000 * 1000;
    Ok(Reply::Array(vec![Reply::string(seconds), Reply::string(micros)]))
}

pub(super) fn flush(args: &mut Arguments) -> Parsed {
    match (args.option().as_deref(), args.len()) {
        (None | Some("sync" | "async"), 0) => Ok(Command::Global(Global::FlushAll)),
        _ => Err(syntax_error()),
    }
}

pub(super) fn ping(args: &mut Arguments) -> Parsed<Reply> {
    match args.len() {
        0 => Ok(Reply::Status("PONG".into())),
        1 => Ok(Reply::Bulk(args.next()?)),
        _ => Err(args.wrong_number()),
    }
}

pub(super) fn hello(args: &mut Arguments) -> Parsed {
    let protocol = if args.len() > 0 { Some(protocol_version(args)?) } else { None };
    let mut credentials = None;
    let mut name = None;
    while let Some(option) = args.option() {
        match option.as_str() {
            "auth" => {
                let user = Some(args.next()?);
                credentials = Some(Credentials { user, password: args.next()? });
            }
            "setname" => name = Some(client_name(args)?),
            _ => return Err(Reply::error(format!("Syntax error in HELLO option '{option}'"))),
        }
    }
    Ok(Command::Session(Session::Hello { protocol, credentials, name }))
}

fn protocol_version(args: &mut Arguments) -> Parsed<Protocol> {
    match args.integer() {
        Ok(2) => Ok(Protocol::Resp2),
        Ok(3) => Ok(Protocol::Resp3),
        Ok(_) => Err(Reply::Error("NOPROTO unsupported protocol version".into())),
        Err(_) => Err(Reply::error("Protocol version is not an integer or out of range")),
    }
}

pub(super) fn auth(args: &mut Arguments) -> Parsed {
    let user = match args.len() {
        1 => None,
        2 => Some(args.next()?),
        _ => return Err(syntax_error()),
    };
    Ok(Command::Session(Session::Auth(Credentials { user, password: args.next()? })))
}

pub(super) fn select(args: &mut Arguments) -> Parsed<Reply> {
    match args.integer()? {
        0 => Ok(Reply::Ok),
        _ => Err(Reply::error("DB index is out of range: only database 0 exists")),
    }
}

fn client_name(args: &mut Arguments) -> Parsed<Bytes> {
    let name = args.next()?;
    if name.len() > MAX_CLIENT_NAME_BYTES || !name.iter().all(u8::is_ascii_graphic) {
        return Err(Reply::error(format!(
            "Client names cannot contain spaces, newlines or special characters, or exceed \
             {MAX_CLIENT_NAME_BYTES} bytes."
        )));
    }
    Ok(name)
}

pub(super) fn unknown_subcommand(name: &str) -> Reply {
    Reply::error(format!("unknown subcommand or wrong number of arguments for '{name}'"))
}

pub(super) fn client(args: &mut Arguments) -> Parsed {
    match (args.option().unwrap_or_default().as_str(), args.len()) {
        ("id", 0) => Ok(Command::Session(Session::ClientId)),
        ("getname", 0) => Ok(Command::Session(Session::ClientGetName)),
        ("setname", 1) => Ok(Command::Session(Session::ClientSetName(client_name(args)?))),
        ("setinfo", 2) => Ok(Command::Constant(Reply::Ok)),
        (name, _) => Err(unknown_subcommand(name)),
    }
}

pub(super) fn cluster(args: &mut Arguments) -> Parsed {
    Ok(Command::Global(match (args.option().unwrap_or_default().as_str(), args.len()) {
        ("info", 0) => Global::ClusterInfo,
        ("myid", 0) => Global::ClusterMyId,
        ("nodes", 0) => Global::ClusterNodes,
        ("shards", 0) => Global::ClusterShards,
        ("slots", 0) => Global::ClusterSlots,
        ("keyslot", 1) => {
            let slot = resp_rs::cluster::hash_slot(&args.next()?);
            return Ok(Command::Constant(Reply::count(slot)));
        }
        (name, _) => return Err(unknown_subcommand(name)),
    }))
}

/// Knows the settings that `redis-benchmark` and `redis-cli` ask for.
pub(super) fn config(args: &mut Arguments) -> Parsed {
    let name = args.option().unwrap_or_default();
    if name != "get" || args.len() == 0 {
        return Err(unknown_subcommand(&name));
    }
    let settings =
        [("save", ""), ("appendonly", "yes"), ("appendfsync", "always"), ("databases", "1")];
    let wanted = args.rest();
    let is_wanted = |name: &str| {
        wanted.iter().any(|word| word == "*" || word.eq_ignore_ascii_case(name.as_bytes()))
    };
    let found = settings.into_iter().filter(|(name, _)| is_wanted(name));
    Ok(Command::Constant(Reply::map(found.map(|(name, value)| (name, Reply::string(value))))))
}

/// There are no functions, so flushing them succeeds.
pub(super) fn function(args: &mut Arguments) -> Parsed {
    match args.option().unwrap_or_default().as_str() {
        "flush" => Ok(Command::Constant(Reply::Ok)),
        name => Err(unknown_subcommand(name)),
    }
}
