-- Makes the globals of all scripts. Scripts share one interpreter, so they cannot change anything that outlives them.
-- No function here may take long for small arguments, because only Lua code is interrupted.
local call, protected_call, raise, sha1hex, version = ...

local function read_only(contents)
    return setmetatable({}, {
        __index = contents,
        __newindex = function(_, name)
            error("a script cannot set the global variable '" .. tostring(name) .. "'", 2)
        end,
        __metatable = false,
    })
end

local find, sort = string.find, table.sort

-- Strings have these as methods, too. Patterns can take for ever.
for _, name in ipairs({"dump", "find", "gfind", "gmatch", "gsub", "match", "rep"}) do
    string[name] = nil
end

function string.find(text, part, start, is_plain)
    if not is_plain and find(part, "[%^%$%*%+%?%.%(%[%%%-]") then
        error("Sidelock has no string patterns: pass true as the fourth argument of string.find", 2)
    end
    if string.len(text) * string.len(part) > 2 ^ 20 then
        error("the strings are too long for string.find", 2)
    end
    return find(text, part, start, true)
end

-- Compares in Lua, so that it can be interrupted.
local function sort_list(list, is_less)
    sort(list, function(a, b)
        if is_less then
            return is_less(a, b)
        end
        return a < b
    end)
end

-- Lua's own functions move elements in C, for any position.
local function insert(list, position, ...)
    if select("#", ...) == 0 then
        list[#list + 1] = position
        return
    end
    for at = #list, position, -1 do
        list[at + 1] = list[at]
    end
    list[position] = ...
end

local function remove(list, position)
    local last = #list
    position = position or last
    local removed = list[position]
    for at = position, last do
        list[at] = list[at + 1]
    end
    return removed
end

-- `error(redis.error_reply(text))` ends the script with this reply.
local function script_error(message, level)
    if type(message) == "table" and type(message.err) == "string" then
        raise(message.err)
    end
    error(message, (level or 1) + 1)
end

local function error_reply(text)
    if string.sub(text, 1, 1) == "-" then
        text = string.sub(text, 2)
    end
    return {err = find(text, " ", 1, true) and text or "ERR " .. text}
end

local function set_protocol(number)
    if number ~= 2 then
        error("scripts in Sidelock use RESP2 only", 2)
    end
end

local function missing_global(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

local globals = {
    assert = assert,
    error = script_error,
    ipairs = ipairs,
    next = next,
    pairs = pairs,
    select = select,
    tonumber = tonumber,
    tostring = tostring,
    type = type,
    unpack = unpack,
    math = read_only({
        abs = math.abs,
        ceil = math.ceil,
        floor = math.floor,
        fmod = math.fmod,
        huge = math.huge,
        max = math.max,
        min = math.min,
        pow = math.pow,
        random = math.random,
        sqrt = math.sqrt,
    }),
    string = read_only(string),
    table = read_only({
        concat = table.concat,
        getn = table.getn,
        insert = insert,
        remove = remove,
        sort = sort_list,
    }),
    redis = read_only({
        call = call,
        pcall = protected_call,
        sha1hex = sha1hex,
        error_reply = error_reply,
        status_reply = function(text) return {ok = text} end,
        replicate_commands = function() return true end,
        set_repl = function() end,
        REPL_ALL = 3,
        setresp = set_protocol,
        REDIS_VERSION = version,
        log = function() end,
        LOG_DEBUG = 0,
        LOG_VERBOSE = 1,
        LOG_NOTICE = 2,
        LOG_WARNING = 3,
    }),
}

return read_only(setmetatable(globals, {__index = missing_global}))
