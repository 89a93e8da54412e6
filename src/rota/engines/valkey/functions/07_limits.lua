-- Limits and rates (section R). A rate is stored as one instant: "full_at", when its whole burst is available again.
-- Each start moves it on by the gap of the rate. The rules are those of rota/rules.py.

local LIMITS = 'rota:{store}:limits'            -- those that queues share, by name
local SHARING = 'rota:{store}:sharing:'         -- and a name: the queues that share a limit
-- max_running or 0, gap or 0, burst, full_at; the rate as text
local LIMIT_RECORD = '>I4i8i8i8'

local MAX_LATENESS = 100000

local function full_at(stored, gap, burst)
    return math.max(math.min(stored, now + burst * gap), now - math.min(math.floor(gap / 2), MAX_LATENESS))
end

local function count_starts(stored, gap, burst)
    return math.floor((now + burst * gap - full_at(stored, gap, burst)) / gap)
end

-- When a rate allows the next job, which may have passed. 0: there is no rate.
local function next_start_of(stored, gap, burst)
    return gap > 0 and math.min(stored, now + burst * gap) - (burst - 1) * gap or 0
end

local function read_limit(name)
    local limit = {name = name}
    local record, at = call('HGET', LIMITS, name), nil
    if not record then
        return nil
    end
    limit.max_running, limit.gap, limit.burst, limit.full_at, at = parse(LIMIT_RECORD, record)
    limit.rate = record:sub(at)
    return limit
end

local function write_limit(limit)
    local record = pack(LIMIT_RECORD, limit.max_running, limit.gap, limit.burst, limit.full_at) .. limit.rate
    call('HSET', LIMITS, limit.name, record)
end

-- Other queues may have claims that lapsed without a call.
local function count_sharing(name)
    local running = 0
    for _, prefix in ipairs(call('SMEMBERS', SHARING .. name)) do
        running = running + call('ZCOUNT', prefix .. 'running', now, '+inf')
    end
    return running
end

-- How many jobs the limits of this queue allow now, at most n.
local function count_room(n)
    if options.max_running > 0 then
        n = math.min(n, options.max_running - call('ZCARD', keys.running))
    end
    if options.gap > 0 then
        -- After a slower rate, or a clock that went back, the stored instant would be too late for ever.
        set('full_at', math.min(queue.full_at, now + options.burst * options.gap))
        n = math.min(n, count_starts(queue.full_at, options.gap, options.burst))
    end
    for _, name in ipairs(options.shared) do
        local limit = read_limit(name)
        if limit.max_running > 0 then
            n = math.min(n, limit.max_running - count_sharing(name))
        end
        if limit.gap > 0 then
            limit.full_at = math.min(limit.full_at, now + limit.burst * limit.gap)
            write_limit(limit)
            n = math.min(n, count_starts(limit.full_at, limit.gap, limit.burst))
        end
    end
    return n
end

local function note_starts(count)
    if count > 0 and options.gap > 0 then
        set('full_at', full_at(queue.full_at, options.gap, options.burst) + count * options.gap)
    end
    for _, name in ipairs(count > 0 and options.shared or {}) do
        local limit = read_limit(name)
        if limit.gap > 0 then
            limit.full_at = full_at(limit.full_at, limit.gap, limit.burst) + count * limit.gap
            write_limit(limit)
        end
    end
end

-- L8: this instant stays when the group has no jobs any more, until it no longer matters.
local function note_start_of_group(group)
    local stored = tonumber(call('HGET', keys.starts, group.name) or 0)
    local full = full_at(stored, options.group_gap, options.group_burst) + options.group_gap
    call('HSET', keys.starts, group.name, string.format('%.0f', full))
    call('ZADD', keys.kept, full + MAX_LATENESS, 'g' .. group.name)
end

-- name, max_running or 0, gap and burst or 0, the rate as text.
function functions.define_limit(key, args)
    open(key[1])
    local limit = read_limit(args[1]) or {name = args[1], full_at = 0}
    limit.max_running, limit.gap, limit.burst = tonumber(args[2]), tonumber(args[3]), tonumber(args[4])
    limit.rate = args[5]
    if limit.gap > 0 then
        limit.full_at = full_at(limit.full_at, limit.gap, limit.burst)
    end
    write_limit(limit)
end

-- Returns a limit as people see it: name, max_running, rate, running jobs, when its rate allows the next one.
local function show_limit(limit)
    return {limit.name, limit.max_running, limit.rate, limit.max_running > 0 and count_sharing(limit.name) or 0,
        next_start_of(limit.full_at, limit.gap, limit.burst)}
end

function functions.list_limits(key, args)
    open(key[1])
    local rows = {}
    for at, name in ipairs(call('HKEYS', LIMITS)) do
        rows[at] = show_limit(read_limit(name))
    end
    return rows
end

-- Returns the limits of this queue. Its own has no name, and its rate stands in the options.
local function show_limits()
    local rows = {}
    if options.max_running > 0 or options.gap > 0 then
        rows[1] = {'', options.max_running, '', options.max_running > 0 and call('ZCARD', keys.running) or 0,
            next_start_of(queue.full_at, options.gap, options.burst)}
    end
    for _, name in ipairs(options.shared) do
        rows[#rows + 1] = show_limit(read_limit(name))
    end
    return rows
end

local function show_suspension(name)
    return call('HGET', keys.paused, name) or ''
end

-- Returns now, when a claim that found nothing may find a job without any call or 0, whether a job stands in the line,
-- and the limits. The claim was before "since", so what has become due since then counts, too.
local function foresee_claims(since)
    local due = next_instant()
    if queue.is_paused == 1 then
        due = select(2, parse('>i8i8', show_suspension('')))
    elseif due >= NEVER then
        due = 0
    end
    if queue.last_due > since then
        due = queue.last_due
    end
    return {now, due, queue.is_paused == 0 and call('ZCARD', keys.line) or 0, show_limits()}
end
