-- Job records: encoding, loading and saving.

-- Mirrored in records.py. The fields are those of encode(), in order; each "s" is a NUL-terminated string.
local RECORD = '<i8BBBBiIIIi8i8i8i8i8i8i8i8i8i8i8i8Bsssss'
local DETAILS = {'error', 'cause', 'failures', 'progress', 'result'}

local function encode(job)
    return struct.pack(RECORD,
        job.id, job.state, job.holds_slot and 1 or 0, job.is_locked and 1 or 0, job.is_watched and 1 or 0,
        job.priority, job.attempts, job.max_attempts, job.releases,
        job.enqueued_at, job.run_at, job.expires_at, job.token, job.claimed_at, job.deadline,
        job.visibility, job.backoff, job.keep_done, job.keep_dead, job.batch, job.unique_until,
        job.has_details and 1 or 0,
        job.group or '', job.name or '', job.unique_key or '', job.worker or '', job.headers or '')
end

local function decode(ref, record)
    local id, state, holds_slot, is_locked, is_watched, priority, attempts, max_attempts, releases,
        enqueued_at, run_at, expires_at, token, claimed_at, deadline,
        visibility, backoff, keep_done, keep_dead, batch, unique_until, has_details,
        group, name, unique_key, worker, headers = struct.unpack(RECORD, record)
    return {
        id = id,
        ref = ref,
        state = state,
        holds_slot = holds_slot == 1,   -- counts as running: it is leased, parked or locked
        is_locked = is_locked == 1,     -- by an open transaction
        is_watched = is_watched == 1,   -- a client waits for its next change
        priority = priority,
        attempts = attempts,
        max_attempts = max_attempts,    -- 0: unlimited
        releases = releases,
        enqueued_at = enqueued_at,
        run_at = run_at,
        expires_at = expires_at,        -- may be NEVER
        token = token,                  -- fencing token of the lease
        claimed_at = claimed_at,
        deadline = deadline,            -- when the lease ends, or when the job finished
        visibility = visibility,
        backoff = backoff,
        keep_done = keep_done,
        keep_dead = keep_dead,          -- NEVER: keep forever
        batch = batch,                  -- 0: none
        unique_until = unique_until,    -- may be unique.UNTIL_CLAIMED
        has_details = has_details == 1,
        group = group ~= '' and group,
        name = name ~= '' and name,
        unique_key = unique_key ~= '' and unique_key,
        worker = worker,
        headers = headers,
    }
end

-- Returns a job, or false if it does not exist. Within a call, the same ref always gives the same table.
function jobs.load(queue, ref)
    return queue.jobs[ref] or jobs.load_many(queue, {ref})[1]
end

function jobs.load_many(queue, refs)
    local loaded, cache = db.get_many(queue.keys.jobs, refs), queue.jobs
    for i = 1, #refs do
        local ref, record = refs[i], loaded[i]
        local job = record and (cache[ref] or decode(ref, record))
        loaded[i], cache[ref] = job, job
    end
    return loaded
end

function jobs.find(queue, id)
    return jobs.load(queue, util.to_ref(id))
end

-- Saves a job and returns its record.
function jobs.save(queue, job)
    local record = encode(job)
    db.write('HSET', queue.keys.jobs, job.ref, record)
    return record
end

function jobs.get_detail(queue, job, name)
    return job.has_details and db.call('HGET', queue.keys.details, job.ref .. name)
end

-- The caller must save the job afterwards.
function jobs.set_detail(queue, job, name, value)
    job.has_details = true
    db.write('HSET', queue.keys.details, job.ref .. name, value)
end

-- Stores the parts of a new job that are not in its record.
function jobs.create(queue, job, payload)
    db.write('HSET', queue.keys.payloads, job.ref, payload)
    if job.batch ~= 0 then
        db.write('ZADD', queue.keys.batch_members, '0', util.to_ref(job.batch) .. job.ref)
    end
end

-- Deletes a job's data. It must already be out of every index.
function jobs.erase(queue, job)
    queue.jobs[job.ref] = false
    db.write('HDEL', queue.keys.jobs, job.ref)
    db.write('HDEL', queue.keys.payloads, job.ref)
    if job.batch ~= 0 then
        db.write('ZREM', queue.keys.batch_members, util.to_ref(job.batch) .. job.ref)
    end
    if job.has_details then
        for _, name in ipairs(DETAILS) do
            db.write('HDEL', queue.keys.details, job.ref .. name)
        end
    end
end

-- Returns everything stored about a job, for records.decode_job().
function jobs.describe(queue, job)
    local reply = {db.call('HGET', queue.keys.jobs, job.ref), db.call('HGET', queue.keys.payloads, job.ref)}
    for _, name in ipairs(DETAILS) do
        reply[#reply + 1] = jobs.get_detail(queue, job, name)
    end
    return reply
end

function jobs.describe_all(queue, list)
    return util.map(list, function(job) return jobs.describe(queue, job) end)
end

-- The caller must save or erase the job afterwards.
function jobs.wake_watchers(job)
    if job.is_watched then
        job.is_watched = false
        db.publish_event('j' .. util.format_int(job.id))
    end
end

function jobs.is_pending(job)
    return job.state == PENDING or job.state == PARKED
end

function jobs.is_live(job)
    return job.state < DONE
end

function jobs.is_dead(job)
    return job.state > DONE
end

function jobs.is_expired(job)
    return job.expires_at <= now
end

function jobs.attempts_left(job)
    return job.max_attempts == 0 and math.huge or job.max_attempts - job.attempts
end
