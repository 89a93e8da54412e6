-- Batches. Counting members is exact here, because a job and its batch always change in the same call.
--
-- A batch is {id, name?, queue, prefix, when, enqueued_at, total, open, dead, callback_queue, callback_prefix,
-- callback_id?, finished_at?}. Its callback is stored separately, as a spec that contains its payload.

local BATCH_HEADER, WAKE_HEADER = 'rota-batch', 'rota-wakes'

function batches.get(id)
    return id and db.get_table(db.store_key('batches'), util.to_ref(id))
end

function batches.get_callback(batch)
    return db.get_table(db.store_key('batch_callbacks'), util.to_ref(batch.id))
end

function batches.load_members(queue, batch)
    local batch_ref = util.to_ref(batch.id)
    local members = db.call('ZRANGEBYLEX', queue.keys.batch_members, '[' .. batch_ref, '(' .. batch_ref .. '\255')
    return jobs.load_many(queue, util.map(members, function(member) return member:sub(#batch_ref + 1) end))
end

local function finish(batch, time)
    batch.finished_at = time
    db.write('ZADD', db.store_key('finished_batches'), time, util.to_ref(batch.id))
    db.write('HDEL', db.store_key('batch_callbacks'), util.to_ref(batch.id))
end

-- Does the work of a gather's callback, if its parent is live and not locked. Returns whether that was possible.
local function signal_parent(queue, headers)
    local id, name = (headers[WAKE_HEADER] or ''):match('^(%d+) (.+)$')
    local parent = id and tonumber(id) < 2 ^ 53 and jobs.find(queue, tonumber(id))
    if not parent or not jobs.is_live(parent) or parent.is_locked then
        return false
    end
    local request = {id = parent.id, name = name}
    if checkpoints.find_recipient(queue, request) then
        checkpoints.signal(queue, request, '')
    end
    return true
end

local function enqueue_callback(batch, is_new)
    local queue, spec = queues.open(batch.callback_prefix), batches.get_callback(batch)
    local headers = cjson.decode(spec.headers or '{}')
    headers[BATCH_HEADER] = util.format_int(batch.id)
    spec.headers = cjson.encode(headers)
    if queue.config.transport and not spec.group then
        spec.group = util.format_int(batch.id)
    end
    batch.callback_id = queues.allocate_ids(queue, 1)
    -- A load must leave the jobs as they were dumped.
    if is_new or not signal_parent(queue, headers) then
        enqueue.insert(queue, spec, batch.callback_id, spec.payload)
    end
    finish(batch, now)
end

-- Makes the sweep reconsider the dead members that it skipped because of batches.retains().
local function release_dead_members(batch)
    if batch.dead > 0 then
        local queue = queues.open(batch.prefix)
        for _, job in ipairs(batches.load_members(queue, batch)) do
            if jobs.is_dead(job) then
                lifecycle.schedule_deletion(queue, job)
            end
        end
    end
end

local function cancel_callback(batch)
    finish(batch, now)
    release_dead_members(batch)
end

-- Saves a batch, after enqueueing its callback if that is due.
local function update(batch, is_new)
    if not batch.finished_at and batch.open == 0 and (batch.dead == 0 or batch.when == 'settled') then
        enqueue_callback(batch, is_new)
    end
    db.set_table(db.store_key('batches'), util.to_ref(batch.id), batch)
end

-- "callback" is a spec from the request.
local function register(batch, callback)
    db.write('ZADD', db.store_key('batch_ids'), batch.id, util.to_ref(batch.id))
    if batch.finished_at then
        finish(batch, batch.finished_at)
    else
        callback.payload = util.attachment(callback.payload)
        db.set_table(db.store_key('batch_callbacks'), util.to_ref(batch.id), callback)
    end
end

-- Stores a batch whose members are already stored.
function batches.insert(batch, callback)
    register(batch, callback)
    update(batch, true)
end

function batches.start(batch, callback, id)
    batch.id, batch.enqueued_at, batch.open, batch.dead = id, now, batch.total, 0
    batches.insert(batch, callback)
end

function batches.on_finished(job)
    local batch = batches.get(job.options.batch)
    if batch then
        batch.open, batch.dead = batch.open - 1, batch.dead + (jobs.is_dead(job) and 1 or 0)
        update(batch)
    end
end

function batches.on_redriven(job)
    local batch = batches.get(job.options.batch)
    if batch then
        batch.open, batch.dead = batch.open + 1, batch.dead - 1
        update(batch)
    end
end

-- If a job that got a new ID is a callback, lets its batch follow it. Headers may be any text, so they are not parsed.
function batches.on_renumbered(job, old_id)
    local id = job.options.encoded:match('"' .. BATCH_HEADER:gsub('%p', '%%%0') .. '": ?"(%d+)"')
    local batch = id and batches.get(tonumber(id))
    if batch and batch.callback_id == old_id then
        batch.callback_id = job.id
        update(batch)
    end
end

-- Records that "count" members like this one were deleted, and so can no longer succeed.
function batches.on_deleted(job, count)
    local batch = job.state ~= DONE and batches.get(job.options.batch)
    if not batch then
        return
    elseif jobs.is_dead(job) then
        batch.dead = batch.dead - count
    else
        batch.open = batch.open - count
    end
    if batch.when == 'done' and not batch.finished_at then
        cancel_callback(batch)
    end
    update(batch)
end

-- Returns whether a job must outlive its keep_dead, because it blocks a callback or the callback may count it.
function batches.retains(job)
    local batch = jobs.is_dead(job) and batches.get(job.options.batch)
    return batch and (not batch.finished_at or batch.callback_id ~= nil)
end

-- Request: batch, callback, specs (all with on_conflict "raise")
function api.start_batch(queue, request)
    local rejection = enqueue.validate(queue, request.specs)
    if rejection then
        return rejection
    end
    local id = queues.allocate_ids(queue, 1)
    for _, spec in ipairs(request.specs) do
        spec.batch = id
    end
    enqueue.apply(queue, request.specs)
    batches.start(request.batch, request.callback, id)
    return {'ok', id}
end

-- Gives a batch a new callback. Its members are counted again, because the batch may have been deleted.
-- Request: batch, callback
function api.reopen_batch(queue, request)
    local batch, old = request.batch, batches.get(request.batch.id)
    local members = batches.load_members(queue, batch)
    batch.enqueued_at = old and old.enqueued_at or now
    batch.open, batch.dead = #util.filter(members, jobs.is_live), #util.filter(members, jobs.is_dead)
    db.write('ZREM', db.store_key('finished_batches'), util.to_ref(batch.id))
    register(batch, request.callback)
    update(batch)
end

-- Deletes the members of these batches that are done and have no checkpoints, as far as one call may, and returns
-- each batch's count.
-- Request: ids
function api.purge_children(queue, request)
    return util.map(request.ids, function(id)
        local page = jobs.take_freeable(queue, util.filter(batches.load_members(queue, {id = id}), function(job)
            return job.state == DONE and not job.has_checkpoints
        end))
        for _, job in ipairs(page) do
            lifecycle.delete(queue, job)
        end
        return #page
    end)
end

-- Returns batches, newest first.
-- Request: max_id?, limit
function api.list_batches(_, request)
    local max_id = request.max_id or '+inf'
    local refs = db.call('ZREVRANGEBYSCORE', db.store_key('batch_ids'), max_id, '-inf', 'LIMIT', 0, request.limit)
    return util.map(refs, function(ref) return util.named_reply(batches.get(util.to_id(ref))) end)
end

-- Deletes the callback and the pending members, and returns their number and whether some are left. That is so only if
-- they are very large, because a worker can start a member between two calls.
-- Request: id
function api.cancel_batch(_, request)
    local batch = batches.get(request.id)
    if not batch then
        return {0, false}
    end
    local queue, callback_queue = queues.open(batch.prefix), queues.open(batch.callback_prefix)
    local pending = util.filter(batches.load_members(queue, batch), jobs.is_pending)
    local page = jobs.take_freeable(queue, pending)
    for _, job in ipairs(page) do
        locks.check_job(queue, job)
    end
    local callback = batch.callback_id and jobs.find(callback_queue, batch.callback_id)
    if callback and jobs.is_pending(callback) then
        locks.check_job(callback_queue, callback)
        lifecycle.delete(callback_queue, callback)
    elseif not batch.finished_at then
        cancel_callback(batch)
        update(batch)
    end
    lifecycle.delete_members(queue, page)
    return {#page, #page < #pending}
end

-- Cancels one page of the callbacks that would join a group, and returns the next cursor.
-- Request: queue, group, cursor
function api.forget_callbacks(_, request)
    local cursor, refs = db.scan_fields(db.store_key('batch_callbacks'), request.cursor)
    for _, ref in ipairs(refs) do
        local batch = batches.get(util.to_id(ref))
        local callback = batch.callback_queue == request.queue and batches.get_callback(batch)
        if callback and callback.group == request.group then
            cancel_callback(batch)
            update(batch)
        end
    end
    return cursor
end

-- Deletes the old batches whose callback is done or gone, and looks at the others again after an interval. Returns the
-- time, whether more are due, and whether any batch is left.
-- Request: retention, interval
function api.prune_batches(_, request)
    local refs = db.pop_by_score(db.store_key('finished_batches'), '-inf', now - request.retention, SCAN_LIMIT)
    for _, ref in ipairs(refs) do
        local batch = batches.get(util.to_id(ref))
        local callback = batch.callback_id and jobs.find(queues.open(batch.callback_prefix), batch.callback_id)
        if callback and callback.state ~= DONE then
            db.write('ZADD', db.store_key('finished_batches'), now - request.retention + request.interval, ref)
        else
            release_dead_members(batch)
            db.write('HDEL', db.store_key('batches'), ref)
            db.write('ZREM', db.store_key('batch_ids'), ref)
        end
    end
    return {now, #refs == SCAN_LIMIT, db.exists(db.store_key('batches'))}
end
