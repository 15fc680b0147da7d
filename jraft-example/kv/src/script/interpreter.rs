//! The child process that runs Lua. Its standard input is a socket to the server.

use std::io::{self, stdin};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::parent_id;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use mlua::{Function, Lua, LuaOptions, LuaSerdeExt, LuaString, StdLib, Value, Variadic};
use rustix::process::{Resource, Rlimit, setrlimit};

use super::convert;
use super::protocol::{Event, Request, receive, send};
use crate::limits::{MAX_MESSAGE_BYTES, MAX_SCRIPT_MEMORY_BYTES};
use crate::resp::Reply;

/// Above this, the interpreter is replaced, so that the next script has the full memory.
const IDLE_MEMORY_BYTES: usize = 2 << 20;

struct Sandbox {
    lua: Lua,
    /// The function that `sandbox.lua` returns.
    run_script: Function,
}

/// Serves requests until the server exits.
pub(crate) fn run() -> mlua::Result<()> {
    let socket = Rc::new(UnixStream::from(stdin().as_fd().try_clone_to_owned()?));
    let mut sandbox = create_sandbox(Rc::clone(&socket))?;
    restrict_process()?;
    send(&*socket, &Event::Started)?;
    loop {
        let request = receive(stdin().lock())?;
        let event = match execute(&sandbox, request) {
            Ok(reply) => Event::Returned(reply),
            Err(mlua::Error::MemoryError(_)) => {
                Event::Aborted(Reply::too_large("the script's memory", MAX_SCRIPT_MEMORY_BYTES))
            }
            Err(error) => Event::Aborted(Reply::error(error)),
        };
        send(&*socket, &event)?;
        if sandbox.lua.used_memory() > IDLE_MEMORY_BYTES {
            sandbox = create_sandbox(Rc::clone(&socket))?;
        }
    }
}

fn restrict_process() -> io::Result<()> {
    // An endless script must not outlive a server that was killed.
    let parent = parent_id();
    std::thread::Builder::new().spawn(move || {
        while parent_id() == parent {
            std::thread::sleep(Duration::from_secs(1));
        }
        std::process::exit(0);
    })?;
    // Lua does not count the memory of conversions, such as that to JSON.
    let memory = 4 * MAX_SCRIPT_MEMORY_BYTES as u64;
    for (resource, limit) in [(Resource::Data, memory), (Resource::Core, 0), (Resource::Nofile, 0)]
    {
        // Not every system supports each limit.
        _ = setrlimit(resource, Rlimit { current: Some(limit), maximum: Some(limit) });
    }
    Ok(())
}

fn create_sandbox(socket: Rc<UnixStream>) -> mlua::Result<Sandbox> {
    let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
    lua.set_memory_limit(MAX_SCRIPT_MEMORY_BYTES)?;
    let call = move |lua: &Lua, arguments: Variadic<Value>| {
        let reply = match convert::to_request(&arguments) {
            Ok(request) => {
                send(&*socket, &Event::Call(request))?;
                receive(stdin().lock())?
            }
            Err(error) => error,
        };
        convert::to_lua(lua, reply)
    };
    let sha1 =
        |_: &Lua, text: LuaString| Ok(sha1_smol::Sha1::from(text.as_bytes()).digest().to_string());

    let host = lua.create_table()?;
    host.set("call", lua.create_function(call)?)?;
    host.set("sha1", lua.create_function(sha1)?)?;
    host.set("to_json", lua.create_function(convert::to_json)?)?;
    host.set("from_json", lua.create_function(convert::from_json)?)?;
    host.set("null", lua.null())?;
    let run_script = lua.load(include_str!("sandbox.lua")).set_name("=sandbox").call(host)?;
    Ok(Sandbox { lua, run_script })
}

fn execute(sandbox: &Sandbox, request: Request) -> mlua::Result<Reply> {
    let Sandbox { lua, run_script } = sandbox;
    let is_compile_only = matches!(request, Request::Compile(_));
    let (Request::Compile(script) | Request::Run(script)) = request;
    let source = lua.create_string(script.source.unwrap_or_default())?;
    let keys = to_lua_list(lua, script.keys)?;
    let arguments = to_lua_list(lua, script.arguments)?;
    let seed = fastrand::i32(..);

    let (is_out_of_memory, result): (bool, Value) =
        run_script.call((script.sha, source, keys, arguments, seed, is_compile_only))?;
    if is_out_of_memory {
        return Err(mlua::Error::MemoryError(String::new()));
    }
    let mut room = MAX_MESSAGE_BYTES;
    convert::to_reply(result, /* depth */ 0, &mut room)
}

fn to_lua_list(lua: &Lua, words: Vec<Bytes>) -> mlua::Result<Value> {
    convert::to_lua(lua, Reply::Array(words.into_iter().map(Reply::Bulk).collect()))
}
