//! Converts between Lua's values and replies, as Redis does for RESP2, and between them and JSON.

use bytes::Bytes;
use mlua::serde::SerializeOptions;
use mlua::{Error, Lua, LuaSerdeExt, LuaString, Result, Table, Value};
use serde_json::Value as Json;

use crate::limits::{MAX_MESSAGE_BYTES, MAX_VALUE_BYTES};
use crate::resp::Reply;

/// The maximum nesting of a reply. The library limits that of its messages.
const MAX_DEPTH: usize = 32;
/// The maximum nesting that `serde_json` decodes.
const MAX_JSON_DEPTH: usize = 127;
const RESP3_TAGS: [&str; 5] = ["double", "map", "set", "big_number", "verbatim_string"];

/// Converts the arguments of `redis.call`.
pub(super) fn to_request(arguments: &[Value]) -> std::result::Result<Vec<Bytes>, Reply> {
    let mut request = Vec::with_capacity(arguments.len());
    let mut total = 0;
    for argument in arguments {
        let bytes: Bytes = match argument {
            Value::String(text) => text.as_bytes().to_vec().into(),
            Value::Integer(number) => number.to_string().into(),
            Value::Number(number) => number.to_string().into(),
            _ => {
                let message = "Lua redis lib command arguments must be strings or integers";
                return Err(Reply::error(message));
            }
        };
        if bytes.len() > MAX_VALUE_BYTES {
            return Err(Reply::too_large("an argument", MAX_VALUE_BYTES));
        }
        total += bytes.len();
        if total > MAX_MESSAGE_BYTES {
            return Err(Reply::too_large("the command", MAX_MESSAGE_BYTES));
        }
        request.push(bytes);
    }
    Ok(request)
}

pub(super) fn to_lua(lua: &Lua, reply: Reply) -> Result<Value> {
    let tagged = |tag, text: &str| lua.create_table_from([(tag, text)]).map(Value::Table);
    match reply {
        Reply::Ok => tagged("ok", "OK"),
        Reply::Status(text) => tagged("ok", &text),
        Reply::Error(text) => tagged("err", &text),
        Reply::Null | Reply::NullArray => Ok(Value::Boolean(false)),
        Reply::Integer(number) => Ok(Value::Number(number as f64)),
        Reply::Bulk(bytes) => lua.create_string(bytes).map(Value::String),
        Reply::Text(text) => lua.create_string(text).map(Value::String),
        Reply::Map(fields) => {
            let flat = fields.into_iter().flat_map(|(name, value)| [Reply::Bulk(name), value]);
            to_lua(lua, Reply::Array(flat.collect()))
        }
        Reply::Array(items) => {
            let table = lua.create_table_with_capacity(items.len(), 0)?;
            for (index, item) in (1_i32..).zip(items) {
                table.raw_set(index, to_lua(lua, item)?)?;
            }
            Ok(Value::Table(table))
        }
    }
}

/// Converts the result of a script, and subtracts its size from `room`. A small table can stand
/// for a huge reply, by containing another one many times.
pub(super) fn to_reply(value: Value, depth: usize, room: &mut usize) -> Result<Reply> {
    let reply = match value {
        Value::Boolean(true) => Reply::Integer(1),
        Value::Integer(number) => Reply::count(number),
        Value::Number(number) => Reply::Integer(number as i64),
        Value::String(text) => Reply::Bulk(text.as_bytes().to_vec().into()),
        Value::Table(table) => match (table.raw_get("err")?, table.raw_get("ok")?) {
            (Value::String(text), _) => Reply::Error(text.to_string_lossy()),
            (_, Value::String(text)) => Reply::Status(text.to_string_lossy().into()),
            _ if RESP3_TAGS.iter().any(|tag| !matches!(table.raw_get(*tag), Ok(Value::Nil))) => {
                return Err(Error::external("a script cannot return the types of RESP3"));
            }
            _ if depth == MAX_DEPTH => Reply::error("reached lua stack limit"),
            _ => {
                let mut items = Vec::new();
                for item in table.sequence_values::<Value>() {
                    items.push(to_reply(item?, depth + 1, room)?);
                }
                // The items have already been subtracted.
                subtract_size(&Reply::Array(Vec::new()), room)?;
                return Ok(Reply::Array(items));
            }
        },
        _ => Reply::Null,
    };
    subtract_size(&reply, room)?;
    Ok(reply)
}

fn subtract_size(reply: &Reply, room: &mut usize) -> Result<()> {
    let Some(remaining) = room.checked_sub(reply.size()) else {
        let message = format!("the reply exceeds the limit of {MAX_MESSAGE_BYTES} bytes");
        return Err(Error::external(message));
    };
    *room = remaining;
    Ok(())
}

pub(super) fn to_json(_: &Lua, value: Value) -> Result<String> {
    Ok(json_value(value, /* depth */ 0)?.to_string())
}

fn json_value(value: Value, depth: usize) -> Result<Json> {
    let problem = match value {
        _ if value.is_nil() || value.is_null() => return Ok(Json::Null),
        Value::Boolean(flag) => return Ok(flag.into()),
        Value::Integer(number) => return Ok(number.into()),
        Value::Number(number) if number.is_finite() => return Ok(number.into()),
        Value::Number(_) => "NaN or infinity",
        Value::String(text) => match text.to_str() {
            Ok(text) => return Ok((*text).into()),
            Err(_) => "a string that is not UTF-8",
        },
        Value::Table(table) if depth < MAX_JSON_DEPTH => return json_table(&table, depth + 1),
        Value::Table(_) => "excessive nesting",
        other => other.type_name(),
    };
    Err(Error::external(format!("Cannot serialise {problem}")))
}

/// As in `cjson`, a table is an array if it has keys, and all are positive integers.
fn json_table(table: &Table, depth: usize) -> Result<Json> {
    let keys = table.pairs::<Value, Value>().map(|pair| {
        let (key, _) = pair.ok()?;
        key.as_usize().filter(|index| *index > 0)
    });
    let indexes = keys.collect::<Option<Vec<_>>>().unwrap_or_default();
    match indexes.iter().max() {
        Some(&len) if len > 10.max(2 * indexes.len()) => {
            Err(Error::external("Cannot serialise an excessively sparse array"))
        }
        Some(&len) => (1..=len).map(|index| json_value(table.raw_get(index)?, depth)).collect(),
        None => {
            let field = |(name, value): (String, _)| Ok((name, json_value(value, depth)?));
            table.pairs().map(|pair| field(pair?)).collect()
        }
    }
}

pub(super) fn from_json(lua: &Lua, text: LuaString) -> Result<Value> {
    let json: Json = serde_json::from_slice(&text.as_bytes()).map_err(Error::external)?;
    lua.to_value_with(&json, SerializeOptions::new().set_array_metatable(false))
}
