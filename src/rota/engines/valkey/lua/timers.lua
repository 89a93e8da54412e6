-- Time-driven changes: leases and jobs expire, delayed jobs become ready, pauses end.
--
-- Nothing runs in the background. Calls that depend on these changes start with timers.run(), which usually returns at
-- once because "next_timer_at" is a lower bound for all four timer indexes: leases, delayed, throttled and timers.

local function set_next_timer(queue, time)
    queue.next_timer_at = time
    db.write('HSET', queue.keys.meta, 'next_timer_at', time)
end

-- Makes the first call at or after "time" run the timers.
function timers.run_by(queue, time)
    if time < queue.next_timer_at then
        set_next_timer(queue, time)
    end
end

-- Schedules HANDLERS[kind] for a job ref or a group name.
function timers.add(queue, time, kind, subject)
    db.write('ZADD', queue.keys.timers, time, kind .. ':' .. subject)
    timers.run_by(queue, time)
end

function timers.cancel(queue, kind, subject)
    db.write('ZREM', queue.keys.timers, kind .. ':' .. subject)
end

-- Lets the sweep delete a finished job, a unique key or a group's rate state from "time" on.
function timers.retain(queue, time, kind, subject)
    db.write('ZADD', queue.keys.retention, time, kind .. ':' .. subject)
end

function timers.cancel_retention(queue, kind, subject)
    db.write('ZREM', queue.keys.retention, kind .. ':' .. subject)
end

-- Splits a member of "timers" or "retention" into kind and subject.
function timers.parse(member)
    return member:match('^(%a+):(.*)$')
end

-- A lease is still valid at its deadline, and expires one microsecond later.
function timers.track_lease(queue, job)
    db.write('ZADD', queue.keys.leases, job.deadline, job.ref)
    timers.run_by(queue, job.deadline + 1)
end

function timers.next_time(queue)
    local keys = queue.keys
    return math.min(db.lowest_score(keys.timers), db.lowest_score(keys.throttled), db.lowest_score(keys.leases) + 1,
        db.lowest_score(keys.delayed))
end

-- The job stays PROCESSING until a claim leases it again or dead-letters it.
local function expire_lease(queue, ref)
    local job = jobs.load(queue, ref)
    lifecycle.release_slot(queue, job)
    jobs.save(queue, job)
    db.write('ZADD', queue.keys.abandoned, '0', ref)
    if jobs.attempts_left(job) > 0 or jobs.is_expired(job) then
        lifecycle.schedule(queue, job)
    else
        db.write('ZADD', queue.keys.exhausted, '0', ref)
        lifecycle.advance_group(queue, job)
    end
end

local function offer_head(queue, name)
    groups.offer_head(queue, groups.load(queue, name))
end

local function end_delay(queue, ref)
    local job = jobs.load(queue, ref)
    if job.group and queue.config.ordered then
        -- It is already in its group, or parked.
        offer_head(queue, job.group)
    else
        lifecycle.schedule(queue, job)
    end
end

local HANDLERS = {head = offer_head}

function HANDLERS.expire(queue, ref)
    lifecycle.expire(queue, jobs.load(queue, ref))
end

function HANDLERS.resume(queue, name)
    pauses.resume(queue, name)
end

function HANDLERS.unpark(queue, ref)
    local job = jobs.load(queue, ref)
    lifecycle.detach(queue, job)
    job.state = PENDING
    lifecycle.requeue(queue, job)
end

local function run_handler(queue, member)
    local kind, subject = timers.parse(member)
    HANDLERS[kind](queue, subject)
end

-- Returns whether a group is throttled for longer than any rate explains, which means that the clock went back.
function timers.has_stale_throttle(queue)
    local interval = limits.longest_group_interval(queue)
    return interval and db.call('ZCOUNT', queue.keys.throttled, now + interval + 1, '+inf') > 0
end

-- Runs up to CHUNK_SIZE due timers, and returns whether more may be due.
function timers.run(queue)
    if context.is_read_only then
        return false
    end
    locks.release_expired(queue)
    local has_stale_throttle = timers.has_stale_throttle(queue)
    if queue.next_timer_at > now and not has_stale_throttle then
        return false
    end
    local keys, budget = queue.keys, CHUNK_SIZE
    local function run(key, min, max, handler)
        for _, member in ipairs(db.pop_by_score(key, min, max, budget)) do
            handler(queue, member)
            budget = budget - 1
        end
    end
    run(keys.timers, '-inf', now, run_handler)
    run(keys.throttled, '-inf', now, offer_head)
    if has_stale_throttle then
        run(keys.throttled, now + limits.longest_group_interval(queue) + 1, '+inf', offer_head)
    end
    run(keys.leases, '-inf', now - 1, expire_lease)
    run(keys.delayed, '-inf', now, end_delay)
    set_next_timer(queue, timers.next_time(queue))
    db.write('HSET', keys.meta, 'last_timer_at', now)
    return budget == 0
end
