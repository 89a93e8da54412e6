-- The contents of a store, for another one (section M). Records arrive with their ids and states.

local NOTE = 'rota:{store}:move'

-- Reading -------------------------------------------------------------------------------------------------------------

-- An id, the last id, how many. Returns jobs as "show" does, and after that: key_until, whether it is parked, and for
-- the next job of a group the last claims of the group.
function functions.read_jobs(key, args)
    open(key[1])
    catch_up()
    local rows = {}
    for at, id in ipairs(list_in_order(args[1], tonumber(args[2]), tonumber(args[3]))) do
        local job = read(id)
        local row = show(id, job.record)
        row[9], row[10], row[11] = job.key_until or 0, job.state == PARKED and 1 or 0, ''
        if job.group and is_live(job) and find_next(read_group(job.group)) == id then
            row[11] = read_group(job.group).turns
        end
        rows[at] = row
    end
    close()
    return rows
end

-- Where to go on. Returns where to go on or "0", and the keys that are taken: key, id, key_until.
function functions.read_keys(key, args)
    open(key[1])
    local found = call('HSCAN', keys.keys, args[1], 'COUNT', ROUND)
    local rows = {found[1]}
    for at = 1, #found[2], 2 do
        local id, key_until = found[2][at + 1]:sub(1, 7), parse('>i8', found[2][at + 1], 8)
        local job = read(id)
        if key_until - 1 > now or job and is_live(job) then
            rows[#rows + 1], rows[#rows + 2], rows[#rows + 3] = found[2][at], to_number(id), key_until
        end
    end
    return rows
end

-- Returns the instant of the queue's own rate, those of its groups, and its suspensions.
function functions.read_line(key, args)
    open(key[1])
    catch_up()
    local found = {queue.full_at, call('HGETALL', keys.starts), call('HGETALL', keys.paused)}
    close()
    return found
end

-- Returns the instants of shared limits.
function functions.read_shared_starts(key, args)
    open(key[1])
    local rows = {}
    for _, name in ipairs(call('HKEYS', LIMITS)) do
        rows[#rows + 1], rows[#rows + 2] = name, read_limit(name).full_at
    end
    return rows
end

-- An id, the last id, how many. Returns batches, each with its callback as "enqueue" takes it.
function functions.read_batches(key, args)
    open(key[1])
    local rows = {}
    local first, last = '(' .. args[1] .. '\255', '[' .. args[2] .. '\255'
    for at, member in ipairs(call('ZRANGEBYLEX', BATCHES, first, last, 'LIMIT', 0, args[3])) do
        rows[at] = in_queue(member:sub(8), function()
            local batch = read_batch(member:sub(1, 7))
            return {to_number(batch.id), batch.name, keys.queue, batch.needs_all, batch.enqueued_at, batch.finished_at,
                batch.total, batch.queue, batch.callback_id, batch.when, batch.callback}
        end)
    end
    return rows
end

-- How many. Returns the jobs of this queue under valid claims: id, deadline, worker.
function functions.read_held(key, args)
    open(key[1])
    catch_up()
    local rows = {}
    for _, id in ipairs(call('ZRANGE', keys.running, 0, args[1] - 1)) do
        local job = read(id)
        rows[#rows + 1], rows[#rows + 2], rows[#rows + 3] = job.number, job.deadline, job.worker
    end
    close()
    return rows
end

-- Writing -------------------------------------------------------------------------------------------------------------

local WRITE = {}

local function count_moved(job)
    local id = to_id(job.batch)
    -- Its record comes later. If it never does, the batch counts as an old one.
    local batch = read_batch(id) or {id = id, enqueued_at = 0, finished_at = 1, callback_id = 0, total = 0, live = 0,
        dead = 0, last = 0, needs_all = 0, name = '', queue = '', prefix = '', when = '', callback = ''}
    batch.live = batch.live + (is_live(job) and 1 or 0)
    batch.dead = batch.dead + (job.state > DONE and 1 or 0)
    batch.last = math.max(batch.last, job.number)
    write_batch(batch)
end

-- id, record, run, last error, cause, failures, progress, result, the last claims of its group.
function WRITE.job(id, record, run, error, cause, failures, progress, result, turns)
    call('HSET', keys.jobs, id, record)
    call('HSET', keys.runs, id, run)
    for letter, text in pairs({e = error, c = cause, f = failures, p = progress, r = result}) do
        if text ~= '' then
            call('HSET', keys.notes, id .. letter, text)
        end
    end
    local job = read(id)
    add_late_to_order(id)
    if job.batch ~= 0 then
        count_moved(job)
    end
    if not is_live(job) then
        local keeps = job.state == DONE and job.keep_done or job.keep_dead ~= 0 and job.keep_dead - 1 or nil
        call('ZADD', job.state == DONE and keys.done or keys.dead, 0, id)
        if keeps then
            call('ZADD', keys.kept, job.deadline + keeps, 'j' .. id)
        end
        if job.state > DONE then
            call('ZADD', keys.causes, 0, cause_of(job, cause))
        end
        return
    end
    if job.expires_at > now then
        call('ZADD', keys.later, job.expires_at, 'x' .. id)
        remind(job.expires_at)
    end
    local group = job.group and read_group(job.group)
    if group then
        arrive(job)
        write_record(job)
    end
    if job.state == PARKED then
        park(job)
    else
        rest(job)
    end
    if turns ~= '' then
        group.turns = turns
        step_back(group)
        stand(group)
    end
end

function WRITE.key(name, id, key_until)
    call('HSET', keys.keys, name, id .. pack('>i8', key_until))
    local job = read(id)
    if not job or not is_live(job) then
        call('ZADD', keys.kept, key_until - 1, 'k' .. name)
    end
end

function WRITE.start(group, full)
    if group == '' then
        set('full_at', tonumber(full))
        return
    end
    call('HSET', keys.starts, group, full)
    call('ZADD', keys.kept, full + MAX_LATENESS, 'g' .. group)
    step_back(read_group(group))
    stand(read_group(group))
end

function WRITE.shared_start(name, full)
    local limit = read_limit(name)
    limit.full_at = tonumber(full)
    write_limit(limit)
end

-- id, name, whether dead jobs hold back the callback, enqueued_at, finished_at or 0, total, queue, prefix, id, "when" and
-- record of the callback.
function WRITE.batch(id, name, needs_all, enqueued_at, finished_at, total, target, prefix, callback_id, when, text)
    local known = read_batch(id) or {live = 0, dead = 0, last = to_number(id)}
    local batch = {id = id, name = name, needs_all = tonumber(needs_all), enqueued_at = tonumber(enqueued_at),
        finished_at = tonumber(finished_at), total = tonumber(total), queue = target, prefix = prefix,
        callback_id = tonumber(callback_id), when = when, callback = text, live = known.live, dead = known.dead,
        last = known.last}
    call('ZADD', BATCHES, 0, id .. keys.queue)
    callback(batch)
    write_batch(batch)
end

-- The name of a group or "", whether there is a reason, reason, since, until or "".
function WRITE.suspension(name, has_reason, reason, since, till)
    pause(name, has_reason == '1' and reason or nil, tonumber(till))
    local record = call('HGET', keys.paused, name)
    call('HSET', keys.paused, name, pack('>i8', since) .. record:sub(9))
end

function WRITE.action(record)
    local last = call('LINDEX', 'rota:{store}:actions', 0)
    call('LPUSH', 'rota:{store}:actions', pack('>i8', last and parse('>i8', last) + 1 or 1) .. record)
end

-- The note that is expected or "", the new one; then for each record the prefix of its queue, how many values it has,
-- its kind and the values. Returns 0 and changes nothing if there is another note.
function functions.write_records(key, args)
    open(key[1])
    if (call('GET', NOTE) or '') ~= args[1] then
        return 0
    end
    local at = 3
    while at <= #args do
        local kind, size = args[at + 2], tonumber(args[at + 1])
        local values = {unpack(args, at + 3, at + 2 + size)}
        in_queue(args[at], function() WRITE[kind](unpack(values, 1, size)) end)
        at = at + 3 + size
    end
    call('SET', NOTE, args[2])
    close()
    return 1
end

function functions.start_above(key, args)
    open(key[1])
    call('SET', keys.counter, math.max(tonumber(call('GET', keys.counter) or 0), tonumber(args[1])))
end
