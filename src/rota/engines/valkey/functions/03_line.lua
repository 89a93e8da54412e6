-- The line (section L): who can be claimed, the first one first.
--
-- It is a sorted set. The score is minus the priority, and the member begins with the place and the turn of the table
-- in section T. Of a group only one job, its head, stands there; the others wait in "wait", sorted by who is next.

-- live, running and waiting jobs; the head: id or 0, priority (in a transport that of the group, also without a head),
-- run_at, since when it is ready, its place and turn in the line, or 0. Then the last claim for each priority, the
-- newest first. "d" takes half as long as "i8".
local GROUP_RECORD = '<I4I4I4di4dddd'
local TURN_RECORD = '>i4i8i8'
local TURN_SIZE = 20
local TURNS = 32                    -- the last priorities, or timestamps as priorities would fill the memory

local NEW_GROUP = ('\0'):rep(56)    -- as long as GROUP_RECORD

local count_end                     -- see 11_batches.lua

local read_group
do
    -- Returns a table with room for all fields, because one that grows takes several times as long.
    local function new_group()
        return {name = 0, live = 0, running = 0, waiting = 0, head = 0, priority = 0, run_at = 0, since = 0, place = 0,
            turn = 0, turns = 0}
    end

    -- Most calls have only one group, so the first one of each call uses this table again.
    local first_group = new_group()

    function read_group(name)
        local group = groups and groups[name]
        if group then
            return group
        elseif groups then
            group = new_group()
            groups[name] = group
        else
            group = first_group
            groups = {[name] = group}
        end
        local record, at = call('HGET', keys.groups, name) or NEW_GROUP, nil
        group.name = name
        group.live, group.running, group.waiting, group.head, group.priority, group.run_at, group.since, group.place,
            group.turn, at = parse(GROUP_RECORD, record)
        group.turns = record:sub(at)
        return group
    end
end

-- Writes what a call has changed of the queue and its groups. L8: a group is forgotten with its last job.
local function close()
    if groups then
        local written, forgotten = nil, nil
        for name, group in pairs(groups) do
            if group.live == 0 then
                forgotten = forgotten or {nil}
                forgotten[#forgotten + 1] = name
            else
                written = written or {nil, nil}
                local at = #written
                written[at + 1] = name
                written[at + 2] = pack(GROUP_RECORD, group.live, group.running, group.waiting, group.head,
                    group.priority, group.run_at, group.since, group.place, group.turn) .. group.turns
            end
        end
        if written then
            call_many('HSET', keys.groups, written)
        end
        if forgotten then
            call_many('HDEL', keys.groups, forgotten)
        end
    end
    if queue.exists and not queue.stored then
        local text = pack(QUEUE_RECORD, FORMAT, queue.next_due, queue.last_due, queue.waited_until, queue.full_at,
            queue.last_late, queue.suspensions, queue.exhausted, queue.pins, queue.is_paused) .. options.text
        call('SET', keys.queue, text)
        queue.stored = text
    end
end

-- Turns (L2, T1) ------------------------------------------------------------------------------------------------------

local function last_claim(group, priority)
    for at = 1, #group.turns, TURN_SIZE do
        local of, time, token = parse(TURN_RECORD, group.turns, at)
        if of == priority or options.mode == TRANSPORT then
            return time, token
        end
    end
    return nil
end

local function note_claim(group, priority, token)
    local turns = group.turns
    for at = 1, #turns, TURN_SIZE do
        if parse('>i4', turns, at) == priority then
            turns = turns:sub(1, at - 1) .. turns:sub(at + TURN_SIZE)
            break
        end
    end
    if #turns == TURN_SIZE * TURNS then
        turns = turns:sub(1, -TURN_SIZE - 1)
    end
    group.turns = pack(TURN_RECORD, priority, now, token) .. turns
end

-- Entries -------------------------------------------------------------------------------------------------------------

-- The turn is the job's own id, or the token of its group's last claim. No two entries have the same one.
local function entry(place, turn, number)
    if place < 0 then
        place = 0
    end
    if turn == number then
        return pack('>I8I7', place, turn)
    end
    return pack('>I8I7I7', place, turn, number)
end

local function enter(priority, place, turn, number)
    call('ZADD', keys.line, -priority, entry(place, turn, number))
    local last = last_taken
    if last then
        local is_equal = options.mode == TRANSPORT or priority == last.priority
        if is_equal and (place < last.place or place == last.place and turn < last.turn)
                or not is_equal and priority > last.priority then
            -- The claim has to put back the rest.
            last.is_outdated = true
        end
    end
end

-- Heads of groups -----------------------------------------------------------------------------------------------------

-- Returns when the rate of the group allows its next job, if that is not now (R2).
local function next_start(group)
    if options.group_gap == 0 then
        return nil
    end
    local stored = tonumber(call('HGET', keys.starts, group.name) or 0)
    local full_at = math.min(stored, now + options.group_burst * options.group_gap)
    if full_at < stored then
        -- A slower rate, or a clock that went back, has left an instant that is too late.
        call('HSET', keys.starts, group.name, string.format('%.0f', full_at))
    end
    local starts_at = full_at - (options.group_burst - 1) * options.group_gap
    return starts_at > now and starts_at or nil
end

-- Puts the head of a group into the line, unless something holds it back.
local function stand(group)
    if group.head == 0 or group.turn ~= 0 then
        return
    end
    if queue.suspensions > 0 and call('HEXISTS', keys.paused, group.name) == 1 then
        return
    end
    -- In an ordered queue, a delayed job can be the head. In others, only the clock can have gone back (C9).
    if group.run_at > now then
        call('ZADD', keys.later, group.run_at, 'g' .. group.name)
        remind(group.run_at)
        return
    end
    local starts_at = next_start(group)
    if starts_at then
        call('ZADD', keys.held, starts_at, group.name)
        remind(starts_at)
        return
    end
    local time, token = last_claim(group, group.priority)
    if options.mode == TRANSPORT then
        group.place, group.turn = time and 1 or 0, token or group.head
    elseif time and (time > group.since or time == group.since and token > group.head) then
        group.place, group.turn = time, token
    else
        group.place, group.turn = group.since, group.head
    end
    if queue.next_due <= now and options.mode ~= QUEUE then
        -- Many jobs have become ready at once, and the present round has not come to this one.
        call('ZREM', keys.delayed, to_id(group.head))
    end
    enter(group.priority, group.place, group.turn, group.head)
end

local function step_back(group)
    if group.turn ~= 0 then
        call('ZREM', keys.line, entry(group.place, group.turn, group.head))
        group.turn = 0
    end
end

-- How a job waits behind the head of its group (L4, L5). The rest of the text saves reading the job.
local function waiting(group, number, priority, run_at, since)
    if options.mode == QUEUE then
        return group.name .. '\0'
            .. pack('>I4I8I7i4dd', 2147483647 - priority, run_at < 0 and 0 or run_at, number, priority, run_at, since)
    end
    return group.name .. '\0' .. pack('>I7i4dd', number, priority, run_at, since)
end

local function wait_behind(group, number, priority, run_at, since)
    call('ZADD', keys.wait, 0, waiting(group, number, priority, run_at, since))
    group.waiting = group.waiting + 1
end

-- The head makes room for another job.
local function fall_back(group)
    step_back(group)
    wait_behind(group, group.head, group.priority, group.run_at, group.since)
    group.head = 0
end

local function comes_first(group, number, priority, run_at)
    if options.mode ~= QUEUE then
        return number < group.head
    elseif priority ~= group.priority then
        return priority > group.priority
    end
    return run_at < group.run_at or run_at == group.run_at and number < group.head
end

local function first_waiting(group)
    return call('ZRANGEBYLEX', keys.wait, '[' .. group.name .. '\0', '(' .. group.name .. '\1', 'LIMIT', 0, 1)[1]
end

-- If the group may run another job and has no head, the next one steps in (L3).
local function fill(group)
    if group.head == 0 and group.waiting > 0 and group.running < options.per_group then
        local member = first_waiting(group)
        call('ZREM', keys.wait, member)
        group.waiting = group.waiting - 1
        group.head, group.priority, group.run_at, group.since = parse('>I7i4dd', member, #member - 26)
        stand(group)
    end
end

-- A job of a group that does not run takes its place.
local function join(group, number, priority, run_at, since)
    local is_first = group.head ~= 0 and comes_first(group, number, priority, run_at)
    if is_first then
        fall_back(group)
    end
    if is_first or group.head == 0 and group.waiting == 0 and group.running < options.per_group then
        group.head, group.priority, group.run_at, group.since = number, priority, run_at, since
        stand(group)
    else
        wait_behind(group, number, priority, run_at, since)
        fill(group)
    end
end

-- Where a job rests that does not run ---------------------------------------------------------------------------------

local function rest(job)
    job.since = math.max(job.run_at, job.enqueued_at)
    local group = job.group and read_group(job.group)
    if is_expired(job) then
        call('ZADD', keys.expired, job.state == PROCESSING and 1 or 0, job.id)
    else
        if job.run_at > now then
            call('ZADD', keys.delayed, job.run_at, job.id)
            remind(job.run_at)
        end
        if not group then
            if job.run_at <= now then
                enter(job.priority, job.run_at, job.number, job.number)
            end
        elseif job.run_at <= now or options.mode ~= QUEUE then
            join(group, job.number, job.priority, job.run_at, job.since)
        end
    end
    if group then
        fill(group)
    end
end

-- Takes a live job out of wherever it runs or rests. Its group does not go on before "fill".
local function take_out(job)
    local group = job.group and read_group(job.group)
    if job.holds == 1 then
        job.holds = 0
        if group then
            group.running = group.running - 1
        end
        if job.state == PROCESSING then
            call('ZREM', keys.running, job.id)
            return
        end
        call('ZREM', keys.later, 'p' .. job.id)
        call('ZREM', keys.delayed, job.id)
        return
    end
    if job.state == PROCESSING then
        call('SREM', keys.lapsed, job.id)
        if queue.exhausted > 0 and call('SREM', keys.exhausted, job.id) == 1 then
            set('exhausted', queue.exhausted - 1)
            return
        end
    end
    if job.expires_at ~= 0 and call('ZREM', keys.expired, job.id) == 1 then
        return
    end
    local was_delayed = call('ZREM', keys.delayed, job.id) == 1
    job.since = math.max(job.run_at, job.enqueued_at)
    if not group then
        if not was_delayed then
            call('ZREM', keys.line, entry(job.run_at, job.number, job.number))
        end
    elseif group.head == job.number then
        step_back(group)
        group.head = 0
    elseif not was_delayed or options.mode ~= QUEUE then
        local member = waiting(group, job.number, job.priority, job.run_at, job.since)
        group.waiting = group.waiting - call('ZREM', keys.wait, member)
    end
end

-- Returns up to n first entries of the line, each with its score after it. T2: in a transport, priority only filters,
-- so the least recently claimed group of all priorities above the floor comes first.
local function find_first(n, floor)
    if options.mode ~= TRANSPORT then
        return call('ZRANGEBYSCORE', keys.line, '-inf', floor and -floor or '+inf', 'WITHSCORES', 'LIMIT', 0, n)
    end
    local found, bound, last = {}, '-inf', floor and -floor or '+inf'
    while true do
        local first = call('ZRANGEBYSCORE', keys.line, bound, last, 'WITHSCORES', 'LIMIT', 0, 1)
        if #first == 0 then
            break
        end
        bound = '(' .. first[2]
        for _, member in ipairs(call('ZRANGEBYSCORE', keys.line, first[2], first[2], 'LIMIT', 0, n)) do
            local place, turn = parse('>I8I7', member)
            found[#found + 1] = {member, first[2], place, turn}
        end
    end
    table.sort(found, function(a, b) return a[3] < b[3] or a[3] == b[3] and a[4] < b[4] end)
    local entries = {}
    for at = 1, math.min(n, #found) do
        entries[2 * at - 1], entries[2 * at] = found[at][1], found[at][2]
    end
    return entries
end

-- Other queues --------------------------------------------------------------------------------------------------------

-- Does something in another queue of this server, in the same call. After it, the caller has to read its groups again.
local function in_queue(prefix, act)
    if prefix == keys.queue then
        return act()
    end
    close()
    local own_prefix, own_transaction = keys.queue, transaction
    open(prefix, now)
    transaction = own_transaction
    local result = act()
    close()
    open(own_prefix, now)
    transaction = own_transaction
    return result
end
