-- Builds the environment of scripts, and returns the function that runs one.
-- The scripts of all clients share it, so none may change it.
local host = ...

local proxies = {}

local function reject_write()
  error("Attempt to modify a readonly table", 2)
end

local function read_only(content, visible_metatable)
  local metatable = { __index = content, __newindex = reject_write }
  local proxy = setmetatable({}, metatable)
  metatable.__metatable, proxies[proxy] = visible_metatable or proxy, true
  return proxy
end

local empty = read_only({})
getmetatable("").__metatable = empty

-- Returns the text of an error of `redis.call` or of the host, and any other error as it is.
local function error_text(problem)
  if type(problem) == "table" and type(rawget(problem, "err")) == "string" then
    return problem.err
  elseif type(problem) == "userdata" then
    return tostring(problem):match("[^\n]*")
  end
  return problem
end

local redis = { pcall = host.call, LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3 }
redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = "7.0.0", 0x070000

function redis.call(...)
  local reply = host.call(...)
  if type(reply) == "table" and reply.err then
    -- `error` prepends the position of the script's call, such as "user_script:3: ".
    reply.source = select(2, pcall(error, "", 3)):match("^user_script:%d+")
    error(reply)
  end
  return reply
end

function redis.error_reply(text)
  text = text:gsub("^%-", "")
  return { err = text:find(" ") and text or "ERR " .. text }
end

function redis.status_reply(text) return { ok = text } end
function redis.sha1hex(text) return host.sha1(text or error("wrong number of arguments", 2)) end
function redis.replicate_commands() return true end
function redis.log() end

local globals = setmetatable({}, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})
globals._G = read_only(globals, empty)

local unchanged = [[_VERSION assert error gcinfo getmetatable ipairs next pairs rawequal rawget
  rawset select tonumber tostring type xpcall]]
for name in unchanged:gmatch("%S+") do globals[name] = _G[name] end

local libraries = { coroutine = coroutine, math = math, redis = redis, string = string }
libraries.table = table
libraries.cjson = { encode = host.to_json, decode = host.from_json, null = host.null }
for name, library in pairs(libraries) do globals[name] = read_only(library, empty) end

function globals.setmetatable(target, metatable)
  if proxies[target] then reject_write() end
  return setmetatable(target, metatable)
end

local function with_error_text(is_ok, ...)
  if is_ok then return true, ... end
  return false, error_text((...))
end

function globals.pcall(...) return with_error_text(pcall(...)) end

-- Lua 5.1 overflows an integer for a larger range.
function globals.unpack(list, first, last)
  first, last = first or 1, last or #list
  if not (first >= -2 ^ 31 and last < 2 ^ 31 and last - first < 8000) then
    error("too many results to unpack", 2)
  end
  if last - first >= 0 then return unpack(list, first, last) end
end

-- The other options would affect later scripts.
function globals.collectgarbage(option)
  return collectgarbage(option == "count" and "count" or "collect")
end

function globals.loadstring(source)
  -- Lua does not verify bytecode.
  if string.byte(source) == 27 then return nil, "attempt to load a binary chunk" end
  -- Lua 5.1 may free a chunk name that nothing else refers to while it still uses it.
  local chunk, problem = loadstring(source, "@user_script")
  return chunk and setfenv(chunk, globals._G), problem
end

-- `rawset` and `table.insert` bypass the metatable of a proxy.
local function reset()
  globals.KEYS, globals.ARGV = nil, nil
  for proxy in pairs(proxies) do
    for key in pairs(proxy) do rawset(proxy, key, nil) end
  end
end

local compiled = setmetatable({}, { __mode = "v" })

-- Returns whether the script ran out of memory, and its result.
return function(sha, source, keys, arguments, seed, is_compile_only)
  local script, problem = compiled[source], nil
  if not script then script, problem = globals.loadstring(source) end
  if not script then
    return false, { err = "ERR Error compiling script (new function): " .. problem }
  end
  compiled[source] = script
  if is_compile_only then return false, { ok = "OK" } end

  globals.KEYS, globals.ARGV = keys, arguments
  math.randomseed(seed)
  local is_ok, result = pcall(script)
  if not is_ok then
    local text = error_text(result)
    local code = (type(result) == "table" and type(text) == "string") and "" or "ERR "
    problem = tostring(text)
    local source = code == "" and rawget(result, "source")
    local position = type(source) == "string" and ", on @" .. source .. "." or ""
    result = { err = code .. problem .. " script: " .. sha .. position }
  end
  reset()
  return problem ~= nil and problem:find("not enough memory$") ~= nil, result
end
