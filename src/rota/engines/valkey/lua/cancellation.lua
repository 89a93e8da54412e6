-- Deleting a job, or asking it to stop.

-- Mirrors rota.model.rules.
local CANCELLED_EARLY = 'cancelled before it was due, and kept for its signals: redrive it to run its cleanup'

-- Returns what cancelling does to a job, or false if it stays finished. This mirrors rules.cancel_action.
-- "staged" has what the calling transaction has done to the job and not committed yet:
-- {state? ('pending' or 'dead'), run_at?, deadline?, has_started, has_cancel_request}.
local function decide(queue, job, force, is_child, staged)
    if not job or job.state == DONE then
        return false
    end
    staged = staged or {}
    local has_started = not force and (staged.has_started or checkpoints.has_started(queue, job))
    local has_cancel_request = staged.has_cancel_request or checkpoints.has_cancel_request(queue, job)
    local is_running = not staged.state and job.state == PROCESSING and job.holds_slot
        and (staged.deadline or job.deadline) >= now
    if staged.state == 'dead' or not staged.state and jobs.is_dead(job) then
        return has_started and not has_cancel_request and 'redrive'
    elseif force or not has_started and not (is_child and is_running) then
        return 'delete'
    elseif has_cancel_request then
        return 'keep'
    elseif (staged.run_at or job.run_at) > now and job.attempts == 0 and job.releases == 0
        and not jobs.get_detail(queue, job, 'error')
    then
        return 'dead_letter'
    end
    return is_running and 'notify' or 'restart'
end

-- Like decide(), but aborts the call if a transaction has locked what the action changes.
local function prepare(queue, job, force, is_child, staged)
    local action = decide(queue, job, force, is_child, staged)
    if action then
        locks.check_job(queue, job)
    end
    if action == 'redrive' and job.unique_key then
        locks.check_key(queue, job.unique_key)
    end
    return action
end

local function remove_expiry(queue, job)
    lifecycle.cancel_expiry(queue, job)
    job.expires_at = NEVER
end

local function apply(queue, job, action)
    if action == 'delete' then
        lifecycle.delete(queue, job)
    elseif action == 'redrive' then
        checkpoints.put_cancel_request(queue, job)
        lifecycle.redrive(queue, job, false, now, true)
    elseif action == 'dead_letter' then
        checkpoints.put_cancel_request(queue, job)
        queues.wake_idle_workers(queue)
        lifecycle.dead_letter(queue, job, FAILED, CANCELLED_EARLY)
    elseif action == 'notify' then
        checkpoints.put_cancel_request(queue, job, true)
        remove_expiry(queue, job)
        job.attempts = math.min(job.attempts, job.options.max_attempts - 1)
        jobs.save(queue, job)
    elseif action == 'restart' then
        checkpoints.put_cancel_request(queue, job)
        lifecycle.detach(queue, job)
        if jobs.is_expired(job) then
            checkpoints.release_group(queue, job)
        end
        remove_expiry(queue, job)
        db.write('ZREM', queue.keys.retrying, job.ref)
        job.state, job.worker, job.attempts, job.run_at = PENDING, '', 0, math.min(job.run_at, now)
        lifecycle.requeue(queue, job)
    end
end

-- Request: id, force, is_child
function api.request_cancel(queue, request)
    local job = jobs.find(queue, request.id)
    local action = prepare(queue, job, request.force, request.is_child)
    apply(queue, job, action)
    return action and true
end

-- Locks the job that a transaction cancels. Returns the time, the action, the name of the lock, and the state of the
-- job's unique key.
-- Request: id, force, is_child, staged
function api.prepare_cancel(queue, request)
    local job = jobs.find(queue, request.id)
    local action = prepare(queue, job, request.force, request.is_child, request.staged)
    local key = action and job.unique_key or false
    local key_state = key and util.named_reply({
        key = key,
        key_until = job.key_until,
        name = job.options.name,
        group = job.group,
        is_kept = (unique.get(queue, key) or {}).id == job.id,  -- True even if its hold on the key has ended.
        holder = unique.describe_holder(queue, key),
    })
    return {now, action, action and locks.lock_job(queue, job), key_state}
end

-- Applies a transaction's request. Its earlier entries may have changed the job.
function cancellation.commit(queue, request)
    local job = jobs.find(queue, request.id)
    apply(queue, job, decide(queue, job, request.force, request.is_child))
end

-- Cancels one page of a batch's members. Returns the IDs of those that remain live, and the next page's cursor.
-- Request: batch, after
function api.cancel_children(queue, request)
    local batch_ref, live, unstarted = util.to_ref(request.batch), {}, {}
    local entries = db.call('ZRANGEBYLEX', queue.keys.batch_members, '(' .. batch_ref .. util.to_ref(request.after),
        '(' .. batch_ref .. '\255', 'LIMIT', 0, SCAN_LIMIT)
    local members = jobs.load_many(queue, util.map(entries, function(entry) return entry:sub(#batch_ref + 1) end))
    local actions = util.map(members, function(job) return prepare(queue, job, false, true) end)
    for i, job in ipairs(members) do
        if actions[i] == 'delete' then
            unstarted[#unstarted + 1] = job
        end
    end
    local page = jobs.take_freeable(queue, unstarted)
    if #page < #unstarted then
        -- Only delete, and repeat the page. The members that are left keep the batch from finishing in between.
        lifecycle.delete_members(queue, page)
        return {live, request.after}
    end
    for i, job in ipairs(members) do
        if actions[i] and actions[i] ~= 'delete' and actions[i] ~= 'dead_letter' then
            apply(queue, job, actions[i])
            live[#live + 1] = job.id
        end
    end
    -- Last, so that the batch does not finish before its dead members are redriven.
    for i, job in ipairs(members) do
        if actions[i] == 'dead_letter' then
            apply(queue, job, actions[i])
        end
    end
    lifecycle.delete_members(queue, unstarted)
    return {live, #members == SCAN_LIMIT and members[#members].id}
end
