-- One queue: its keys, its options, and the time of the present call. And the counter of the store.
--
-- KEYS[1] is the prefix of all keys of a queue, like "rota:{store}:line:mail:". A cluster keeps keys on one server that
-- have the same text in braces: all queues of one line, with their limits, schedules and batches, and by itself each
-- partition of a queue that has several, like "rota:{mail.3}:".
-- A store with a clock of its own, as in tests, adds "@" and the time in microseconds.
--
-- The server runs one call at a time, so there are no locks. A call that fails half-way is NOT undone, so each function
-- checks everything before it writes.
--
-- Lua compares strings with "<" by the server's locale, and ".." writes numbers with 14 digits, while an instant has
-- 16. So compare numbers, and write them with struct.pack or '%.0f'.

-- redis.call and struct do not exist yet while the library is loaded.
local call, pack, parse

local ROUND = 1000                  -- jobs that one call looks at
local CLEANED = 500                 -- jobs that one call cleans (C8), which takes about 10 ms
local PARTITIONS = 16               -- that a queue can have: ids end with the number of the partition
local WAITING = 1500000             -- how long a claim that found too little is remembered, in microseconds
local NEVER = 2 ^ 62
local TAKEOVER = 1000               -- a server needs longer to come back without its newest writes, in microseconds

local QUEUE, ORDERED, TRANSPORT = 0, 1, 2

local FORMAT = 1                    -- of everything that is stored
local now
local keys                          -- the names of the keys of this queue, by purpose
local queue                         -- what changes all the time
local options                       -- what handles and people decide
local transaction                   -- the name of the one to which this call belongs, or nil
local groups                        -- those that this call has read, by name, or nil
local last_taken                    -- the last one of several entries that a claim has taken out of the line
local functions = {}

-- format, next_due, when something was due last, waited_until, full_at, the highest id in "late", paused groups,
-- lapsed jobs without attempts, jobs of open transactions, is_paused
local QUEUE_RECORD = '>Bi8i8i8i8i8I4I4I4B'
-- per_group, mode, pauses_dead, max_running, gap, burst, group_gap, group_burst; then the names of shared limits
local OPTIONS_RECORD = '>I4BBI4i8i8i8i8'

local function name_keys(prefix)
    local names = {queue = prefix}
    names.partition = tonumber(prefix:match('%.(%d+)}:$') or 0)
    local store = prefix:match('^rota:{store}:')
    -- Partitions have counters of their own, and must not give out the same numbers. So these are so far apart.
    names.step = store and 1 or PARTITIONS
    names.counter = (store or prefix) .. 'counter'
    for name in ([[options order late jobs runs notes line wait running lapsed exhausted pins delayed later held groups
        starts expired keys paused dead done kept causes batches]]):gmatch('%a+') do
        names[name] = prefix .. name
    end
    return names
end

local function read_options(text)
    local read = {text = text}
    local at
    read.per_group, read.mode, read.pauses_dead, read.max_running, read.gap, read.burst, read.group_gap,
        read.group_burst, at = parse(OPTIONS_RECORD, text)
    read.shared = {}
    for name in text:sub(at):gmatch('%Z+') do
        read.shared[#read.shared + 1] = name
    end
    read.are_limits = read.max_running > 0 or read.gap > 0 or #read.shared > 0
    return read
end

local function read_record_of_queue(text)
    local format, next_due, last_due, waited_until, full_at, last_late, suspensions, exhausted, pins, is_paused, at =
        parse(QUEUE_RECORD, text)
    if format ~= FORMAT then
        error({err = 'FORMAT the queue was written by another release of Rota'})
    end
    return {stored = text, exists = true, next_due = next_due, last_due = last_due, waited_until = waited_until,
        full_at = full_at, last_late = last_late, suspensions = suspensions, exhausted = exhausted, pins = pins,
        is_paused = is_paused, options = read_options(text:sub(at))}
end

-- Functions remember queues from call to call, and read a record again only if it is not the one that they remember.
local known, known_count = {}, 0

-- Begins a call, or its work in another queue at the same time. Returns false if the queue has not been created.
local function open(prefix, time)
    if not call then
        call, pack, parse = redis.call, struct.pack, struct.unpack
    end
    transaction, groups, last_taken = nil, nil, nil
    keys = known[prefix]
    if not keys then
        local before, given = prefix:match('^(.*:)@(%-?%d+)$')
        if before then
            return open(before, tonumber(given))
        elseif known_count == 10000 then
            known, known_count = {}, 0
        end
        keys, known_count = name_keys(prefix), known_count + 1
        known[prefix] = keys
    end
    if time then
        now = time
    else
        local clock = call('TIME')
        now = clock[1] * 1000000 + clock[2]
    end
    local text = call('GET', prefix)
    queue = keys.known_queue
    if not text then
        queue = read_record_of_queue(pack(QUEUE_RECORD, FORMAT, NEVER, 0, NEVER, 0, 0, 0, 0, 0, 0)
            .. pack(OPTIONS_RECORD, 2 ^ 32 - 1, QUEUE, 0, 0, 0, 0, 0, 0))
        queue.exists = false
    elseif not queue or queue.stored ~= text then
        queue = read_record_of_queue(text)
        keys.known_queue = queue
    end
    options = queue.options
    return queue.exists
end

-- Changes a field of the queue's record. Assigning it would change only what this library remembers.
local function set(field, value)
    queue[field], queue.stored = value, nil
end

-- Something happens at this instant without a call, so the next call after it has to look.
local function remind(instant)
    if instant < queue.next_due then
        set('next_due', instant)
    end
end

-- C10: ids and tokens come from one counter that is at most TAKEOVER behind the clock. So a server that came back
-- without its newest writes gives out no number twice. Returns the first of n numbers, which are "keys.step" apart.
local function draw(n)
    local size = n * keys.step
    local last = call('INCRBY', keys.counter, size) - size
    -- Setting it takes twice as long, so a busy server does that once in a while.
    if last < now - TAKEOVER then
        last = now
        call('SET', keys.counter, string.format('%.0f', now + size))
    end
    return last + 1 + (keys.partition - last - 1) % keys.step
end

-- Returns what a hash has for each field. A reply with one value takes less time than a list.
local function get_many(key, fields)
    if fields[2] then
        return call('HMGET', key, unpack(fields))
    end
    return {(call('HGET', key, fields[1]))}
end

-- Calls a command with any number of values, in pieces of whole pairs, because Lua passes at most 8,000 values.
local function call_many(command, key, values)
    local size = #values
    for first = 1, size, 2 * ROUND do
        local last = first + 2 * ROUND - 1
        call(command, key, unpack(values, first, last < size and last or size))
    end
end

-- Wakes the workers that found nothing in this queue a moment ago. So an enqueue costs nothing more while all are busy.
local function wake_workers()
    if queue.waited_until >= now then
        set('waited_until', 0)
        call('PUBLISH', 'rota:events', 'q' .. (keys.queue:match('^rota:{store}:line:(.*):') or keys.queue:match('{(.*)%.') or ''))
    end
end

-- Returns for how many seconds nobody has called this library. After a restart of the server, that begins anew.
function functions.idle()
    local present = redis.call('TIME')[1]
    now = now or present * 1000000
    return present - now / 1000000
end
