-- Batches (section B). Each job has the id of its batch, and the batch counts its live and dead jobs. A counter is
-- exact here, because every end of a job is one call.

-- The batches of the store in the order of their ids, each with the prefix of its queue after the id.
local BATCHES = 'rota:{store}:batches'
-- enqueued_at, finished_at or 0, id of the callback or 0, total, live and dead jobs, the last id, whether dead jobs hold
-- back the callback, sizes of the texts: name, queue of the callback, its prefix, and the callback as "enqueue"
-- takes it
local BATCH_RECORD = '>i8i8i8I4I4I4i8BHHHH'
local TEXTS = {'name', 'queue', 'prefix', 'when', 'callback'}

local function read_batch(id)
    local record = call('HGET', keys.batches, id)
    if not record then
        return nil
    end
    local batch, sizes, at = {id = id}, {}, nil
    batch.enqueued_at, batch.finished_at, batch.callback_id, batch.total, batch.live, batch.dead, batch.last,
        batch.needs_all, sizes[1], sizes[2], sizes[3], sizes[4], at = parse(BATCH_RECORD, record)
    for place, text in ipairs(TEXTS) do
        batch[text] = record:sub(at, sizes[place] and at + sizes[place] - 1)
        at = at + (sizes[place] or 0)
    end
    return batch
end

local function write_batch(batch)
    call('HSET', keys.batches, batch.id, pack(BATCH_RECORD, batch.enqueued_at, batch.finished_at, batch.callback_id,
        batch.total, batch.live, batch.dead, batch.last, batch.needs_all, #batch.name, #batch.queue, #batch.prefix,
        #batch.when) .. batch.name .. batch.queue .. batch.prefix .. batch.when .. batch.callback)
end

-- Enqueues the callback if nothing holds it back any more.
local function callback(batch)
    if batch.live > 0 or batch.finished_at ~= 0 or batch.needs_all == 1 and batch.dead > 0 then
        return
    end
    batch.finished_at = now
    batch.callback_id = in_queue(batch.prefix, function()
        local job = new_job(batch.when, batch.callback)
        if options.mode == TRANSPORT and not job.group then
            job.group = string.format('%.0f', to_number(batch.id))
        end
        local id = draw(1)
        enqueue_one(job, id)
        wake_workers()
        return id
    end)
end

-- A job of a batch is no longer live. dead 1: it has died, -1: a dead one was deleted.
function count_end(job, dead)
    local batch = job.batch ~= 0 and read_batch(to_id(job.batch))
    if batch then
        batch.live = batch.live - (dead == -1 and 0 or 1)
        batch.dead = batch.dead + dead
        callback(batch)
        write_batch(batch)
    end
end

local function count_revival(job)
    local batch = job.batch ~= 0 and read_batch(to_id(job.batch))
    if batch then
        batch.live, batch.dead, batch.last = batch.live + 1, batch.dead - 1, math.max(batch.last, job.number)
        write_batch(batch)
    end
end

-- B1: a dead job that holds back a callback is not deleted.
local function is_needed(job)
    local batch = job.state ~= DONE and job.batch ~= 0 and read_batch(to_id(job.batch))
    return batch and batch.needs_all == 1 and batch.finished_at == 0
end

-- Id, name or "", "1" if dead jobs hold back the callback, its queue, prefix and job as "enqueue" takes it, how many
-- jobs it has, the last id.
local function start_batch(values)
    local id, name, needs_all, target, prefix, when, text, total, last = unpack(values)
    local batch = {id = id, enqueued_at = now, finished_at = 0, callback_id = 0, total = tonumber(total),
        live = tonumber(total), dead = 0, last = tonumber(last), name = name, needs_all = tonumber(needs_all),
        queue = target, prefix = prefix, when = when, callback = text}
    call('ZADD', BATCHES, 0, id .. keys.queue)
    callback(batch)
    write_batch(batch)
end

-- The values of a batch from its name to its callback; then the jobs. Returns {the id}, or why a job was refused.
function functions.enqueue_batch(key, args)
    if not open(key[1]) then
        return false
    end
    local number = draw(1)
    local ids = enqueue(args, 7, number)
    if ids[1] == 'taken' or ids[1] == 'no group' then
        return ids
    end
    local total, last = 0, number
    for _, id in ipairs(ids) do
        if id > 0 then
            total, last = total + 1, math.max(last, id)
        end
    end
    start_batch({to_id(number), args[1], args[2], args[3], args[4], args[5], args[6], total, last})
    close()
    return {number}
end

-- Returns the prefix of the queue of a batch, or nil.
local function find_batch(id)
    local member = call('ZRANGEBYLEX', BATCHES, '[' .. id, '[' .. id .. '\255', 'LIMIT', 0, 1)[1]
    return member and member:sub(8)
end

local function show_batch(prefix, id)
    return in_queue(prefix, function()
        local batch = read_batch(id)
        return {to_number(id), batch.name, prefix, batch.needs_all, batch.enqueued_at, batch.total, batch.live,
            batch.dead, batch.queue, batch.callback_id, batch.finished_at}
    end)
end

-- The greatest id, how many. Returns the batches up to this one, the newest first.
function functions.list_batches(key, args)
    open(key[1])
    local rows = {}
    for at, member in ipairs(call('ZREVRANGEBYLEX', BATCHES, '[' .. args[1] .. '\255', '-', 'LIMIT', 0, args[2])) do
        rows[at] = show_batch(member:sub(8), member:sub(1, 7))
    end
    return rows
end

-- B3: deletes the pending jobs and the callback, and returns how many jobs that were.
function functions.cancel_batch(key, args)
    open(key[1])
    local id = args[1]
    local prefix = find_batch(id)
    return prefix and in_queue(prefix, function()
        local batch = read_batch(id)
        local jobs = {}
        for _, of in ipairs(list_in_order(id, batch.last, 2 ^ 31)) do
            local job = read(of)
            if job.batch == to_number(id) then
                jobs[#jobs + 1] = job
                check_unpinned(job)
            end
        end
        if batch.finished_at == 0 then
            batch.finished_at = now
            write_batch(batch)
        elseif batch.callback_id ~= 0 then
            in_queue(batch.prefix, function()
                local job = read(to_id(batch.callback_id))
                if job and job.state == PENDING then
                    check_unpinned(job)
                    delete(job)
                end
            end)
        end
        local cancelled = 0
        for _, job in ipairs(jobs) do
            if job.state == PENDING or job.state == PARKED then
                delete(read(job.id))
                cancelled = cancelled + 1
            elseif job.state > DONE and job.keep_dead ~= 0 then
                call('ZADD', keys.kept, job.deadline + job.keep_dead - 1, 'j' .. job.id)
            end
        end
        return cancelled
    end) or 0
end

-- How long ended batches are kept. Forgets one round of old ones, and returns how many batches are left.
function functions.forget_batches(key, args)
    open(key[1])
    for _, member in ipairs(call('ZRANGE', BATCHES, 0, ROUND - 1)) do
        in_queue(member:sub(8), function()
            local batch = read_batch(member:sub(1, 7))
            if not batch or batch.finished_at ~= 0 and batch.finished_at + args[1] <= now then
                call('HDEL', keys.batches, member:sub(1, 7))
                call('ZREM', BATCHES, member)
            end
        end)
    end
    return call('ZCARD', BATCHES)
end
