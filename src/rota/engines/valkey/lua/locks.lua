-- Locks that an open transaction holds on jobs and unique keys.
--
-- A lock is the member "<transaction>:job:<ID>" or "<transaction>:key:<key>" of the "locks" sorted set. Its score is
-- when it expires, so a client that crashes blocks nothing for long. That is always by the server's clock, even if the
-- store has an injected one.

local LOCK_TTL = 15 * 1000000

function locks.member(name)
    return context.transaction .. ':' .. name
end

local function job_lock(job)
    return 'job:' .. util.format_int(job.id)
end

function locks.is_held(queue, name)
    return db.call('ZSCORE', queue.keys.locks, locks.member(name)) ~= false
end

-- Creates or extends a lock, and returns its name.
function locks.hold(queue, name)
    db.write('ZADD', queue.keys.locks, db.server_time() + LOCK_TTL, locks.member(name))
    return name
end

-- Keeps the cache of list_jobs() current, so that a call reads the locks at most once.
local function remember(queue, job)
    local by_group = queue.locked_jobs
    if by_group and job and job.group then
        by_group[job.group] = util.extend(by_group[job.group] or {}, {job})
    end
end

-- A locked live job counts as running, and its lease does not expire.
function locks.lock_job(queue, job)
    if job.state == PARKED or jobs.is_live(job) and not job.holds_slot then
        lifecycle.detach(queue, job)
        lifecycle.acquire_slot(queue, job)
    end
    if job.state == PROCESSING then
        db.write('ZADD', queue.keys.leases, NEVER, job.ref)
    end
    job.is_locked = true
    remember(queue, job)
    jobs.save(queue, job)
    return locks.hold(queue, job_lock(job))
end

function locks.lock_key(queue, key)
    -- A rollback restores the previous holder, which a cancellation may yet save from expiry.
    local record = unique.get(queue, key) or {}
    record.transaction = context.transaction
    unique.put(queue, key, record)
    return locks.hold(queue, 'key:' .. key)
end

-- A leased job gets its old deadline back, which may have passed, and a pending job its old position.
local function unlock_job(queue, job)
    job.is_locked = false
    if job.state == PROCESSING then
        timers.track_lease(queue, job)
        jobs.save(queue, job)
    elseif jobs.is_dead(job) then
        lifecycle.archive(queue, job)  -- The sweep may have skipped it.
    else
        lifecycle.release_slot(queue, job)
        lifecycle.requeue(queue, job)
    end
end

function locks.release(queue, member)
    if db.call('ZREM', queue.keys.locks, member) == 0 then
        return
    end
    local kind, subject = member:match('^%x+:(%a+):(.*)$')
    if kind == 'job' then
        unlock_job(queue, jobs.find(queue, tonumber(subject)))
    else
        local record = unique.get(queue, subject)
        local holder = record and record.id and jobs.find(queue, record.id)
        if holder and jobs.is_live(holder) then
            record.transaction = nil
            unique.put(queue, subject, record)
        else
            db.write('HDEL', queue.keys.unique_keys, subject)
        end
    end
end

function locks.list_expired(queue)
    return db.exists(queue.keys.locks) and db.call('ZRANGEBYSCORE', queue.keys.locks, '-inf', db.server_time()) or {}
end

function locks.release_expired(queue)
    for _, member in ipairs(locks.list_expired(queue)) do
        locks.release(queue, member)
    end
end

-- Returns the locked jobs of a group.
function locks.list_jobs(queue, group_name)
    if not queue.locked_jobs then
        queue.locked_jobs = {}
        for _, member in ipairs(db.call('ZRANGE', queue.keys.locks, '0', '-1')) do
            local id = member:match('^%x+:job:(%d+)$')
            if id then
                remember(queue, jobs.find(queue, tonumber(id)))
            end
        end
    end
    return queue.locked_jobs[group_name] or {}
end

-- Returns the transaction that has locked a job.
local function find_holder(queue, job)
    local name = job_lock(job)
    for _, member in ipairs(db.call('ZRANGE', queue.keys.locks, '0', '-1')) do
        local transaction, held = member:match('^(%x+):(.*)$')
        if held == name then
            return transaction
        end
    end
end

-- Aborts the call with an error that the client retries. No part of the request may have been applied yet.
-- A waiting transaction also learns who holds the lock, to tell a long line from a deadlock (locks.py).
local function refuse(queue, subject, holder)
    locks.release_expired(queue)
    queues.flush()
    local detail = holder and ' (' .. holder .. ')' or ''
    error({err = 'LOCKED ' .. subject .. ' is locked by an open transaction' .. detail})
end

-- Aborts the call if another transaction has locked the job.
function locks.check_job(queue, job)
    if job.is_locked and not (context.transaction and locks.is_held(queue, job_lock(job))) then
        refuse(queue, 'job ' .. util.format_int(job.id), context.transaction and find_holder(queue, job))
    end
end

-- Aborts the call if another transaction has reserved the unique key.
function locks.check_key(queue, key)
    local record = unique.get(queue, key)
    if record and record.transaction and record.transaction ~= context.transaction then
        refuse(queue, 'the unique key ' .. key, context.transaction and record.transaction)
    end
end
