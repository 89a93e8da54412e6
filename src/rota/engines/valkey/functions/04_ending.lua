-- Keys (Q15), suspensions (L7), and the end of jobs (D1).

-- A key is stored with the id of its job, and with the job's key_until. If an open transaction has taken it, the
-- transaction's name stands after them, and others have to wait.
local KEY_SIZE = 15

-- Returns the id of the job that has a key, or nil.
local function key_holder(key)
    local record = call('HGET', keys.keys, key)
    if not record then
        return nil
    elseif #record > KEY_SIZE then
        if record:sub(KEY_SIZE + 1) == transaction then
            return nil
        end
        error({err = 'LOCKED an open transaction has taken the key ' .. key})
    end
    local id, key_until = record:sub(1, 7), parse('>i8', record, 8)
    if key_until - 1 > now then
        return id
    end
    local job = read(id)
    return job and is_live(job) and not is_expired(job) and not is_exhausted(job) and id or nil
end

local function take_key(job)
    if job.key then
        call('HSET', keys.keys, job.key, job.id .. pack('>i8', job.key_until))
    end
end

local function free_key(job)
    local record = job.key and call('HGET', keys.keys, job.key)
    if record and record:sub(1, 7) == job.id then
        call('HDEL', keys.keys, job.key)
    end
end

-- since, until or 0, whether there is a reason; the reason
local SUSPENSION_RECORD = '>i8i8B'

-- Pauses a group, or the queue for "". Returns 1 if it was not paused.
local function pause(name, reason, till)
    local record = call('HGET', keys.paused, name)
    local since, last = parse(SUSPENSION_RECORD, record or ('\0'):rep(17))
    -- One that has ended may still be there, because an ack or a failure cleans nothing.
    local is_new = not record or last > 0 and last <= now
    since = is_new and now or since
    call('HSET', keys.paused, name, pack(SUSPENSION_RECORD, since, till or 0, reason and 1 or 0) .. (reason or ''))
    if till then
        call('ZADD', keys.later, till, 's' .. name)
        remind(till)
    elseif record then
        call('ZREM', keys.later, 's' .. name)
    end
    if record then
        return is_new and 1 or 0
    elseif name == '' then
        set('is_paused', 1)
    else
        set('suspensions', queue.suspensions + 1)
        step_back(read_group(name))
    end
    return 1
end

-- Returns 1 if it was paused.
local function resume(name)
    if call('HDEL', keys.paused, name) == 0 then
        return 0
    end
    call('ZREM', keys.later, 's' .. name)
    if name == '' then
        set('is_paused', 0)
    else
        set('suspensions', queue.suspensions - 1)
        stand(read_group(name))
    end
    return 1
end

-- R4: a suspension that ends later, or has no end, stays as it is.
local function extend_pause(name, reason, till)
    local record = call('HGET', keys.paused, name)
    if record then
        local _, present = parse(SUSPENSION_RECORD, record)
        if present == 0 or present >= till then
            return
        end
    end
    pause(name, reason, till)
end

-- The job is no longer live, and its group goes on.
local function depart(job)
    take_out(job)
    if job.expires_at ~= 0 then
        call('ZREM', keys.later, 'x' .. job.id)
        call('ZREM', keys.expired, job.id)
    end
    if job.group then
        local group = read_group(job.group)
        group.live = group.live - 1
        fill(group)
    end
end

-- A key with a time to live stays taken after the end of its job.
local function release_key(job)
    if job.key then
        if job.key_until - 1 > now then
            call('ZADD', keys.kept, job.key_until - 1, 'k' .. job.key)
        else
            free_key(job)
        end
    end
end

-- Deletes a live job, and everything that depends on it.
local function delete(job)
    depart(job)
    free_key(job)
    erase({job.id}, job.has_more == 1)
    wake_callers(job)
    count_end(job, 0)
end

-- Keeps a job after its end. "kept" says until when.
local function keep(job, state, till)
    job.state, job.deadline, job.token, job.worker, job.is_pinned = state, now, 0, '', 0
    if till then
        call('ZADD', keys.kept, till, 'j' .. job.id)
    end
    wake_callers(job)
    write_run(job)
end

local function finish(job, result)
    depart(job)
    release_key(job)
    if job.keep_done == 0 then
        erase({job.id}, job.has_more == 1)
        wake_callers(job)
    else
        if result then
            note(job, 'r', result)
        end
        call('ZADD', keys.done, 0, job.id)
        keep(job, DONE, now + job.keep_done)
    end
    count_end(job, 0)
end

-- The dead jobs of each cause, the last one at the end.
local function cause_of(job, cause)
    return cause .. '\0' .. pack('>I8I7', job.deadline, job.number)
end

local function bury(job, state)
    local reason = REASONS[state]
    depart(job)
    release_key(job)
    local cause = call('HGET', keys.notes, job.id .. 'c')
    if not cause then
        cause = reason
        note(job, 'c', cause)
    end
    if call('HSETNX', keys.notes, job.id .. 'e', reason) == 1 then
        job.has_more = 1
    end
    call('ZADD', keys.dead, 0, job.id)
    keep(job, state, job.keep_dead ~= 0 and now + job.keep_dead - 1 or nil)
    call('ZADD', keys.causes, 0, cause_of(job, cause))
    if options.pauses_dead == 1 and job.group and state ~= EXPIRED then
        pause(job.group, string.format('job %.0f died: %s', job.number, reason), nil)
    end
    count_end(job, 1)
end

-- Deletes a job that has ended.
local function forget(job)
    if job.state ~= DONE then
        call('ZREM', keys.dead, job.id)
        call('ZREM', keys.causes, cause_of(job, call('HGET', keys.notes, job.id .. 'c')))
    else
        call('ZREM', keys.done, job.id)
    end
    call('ZREM', keys.kept, 'j' .. job.id)
    erase({job.id}, true)
    if job.state ~= DONE then
        count_end(job, -1)
    end
end
