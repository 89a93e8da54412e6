-- Compare-and-swap storage for schedules. Each is {version, last_job, row}, where row is a ScheduleRow as JSON.

local function get(name)
    return db.get_table(db.store_key('schedule_rows'), name)
end

-- Returns 0 if the schedule does not exist.
function schedules.version(name)
    local schedule = get(name)
    return schedule and schedule[1] or 0
end

-- A change is {name, row?, last_job?, next_at?}. Without a row, it deletes the schedule. A paused one has no next_at.
function schedules.apply(change)
    local name = change.name
    if change.row then
        local version = queues.allocate_ids(queues.open(db.store_key('')), 1)
        db.set_table(db.store_key('schedule_rows'), name, {version, change.last_job or false, change.row})
        db.write('ZADD', db.store_key('schedule_names'), '0', name)
    else
        db.write('HDEL', db.store_key('schedule_rows'), name)
        db.write('ZREM', db.store_key('schedule_names'), name)
    end
    if change.next_at then
        db.write('ZADD', db.store_key('schedule_times'), change.next_at, name)
    else
        db.write('ZREM', db.store_key('schedule_times'), name)
    end
    db.publish_event('w')
end

-- Request: name
function api.get_schedule(_, request)
    return {now, get(request.name)}
end

-- Request: after, limit
function api.list_schedules(_, request)
    return util.map(db.members_after(db.store_key('schedule_names'), request.after, request.limit), get)
end

-- Returns the time and the first "limit" unpaused schedules, by next fire time.
-- Request: limit
function api.upcoming_schedules(_, request)
    local names = db.call('ZRANGEBYSCORE', db.store_key('schedule_times'), '-inf', '+inf', 'LIMIT', 0, request.limit)
    return {now, util.map(names, get)}
end

-- Changes a schedule and enqueues its jobs.
-- Request: change, expected_version, specs
function api.replace_schedule(queue, request)
    local change, results = request.change, {}
    if schedules.version(change.name) ~= request.expected_version then
        return {'conflict'}
    end
    if #request.specs > 0 then
        local rejection = enqueue.validate(queue, request.specs)
        if rejection then
            return rejection
        end
        results = enqueue.apply(queue, request.specs)
        change.last_job = results[#results][1]
    end
    schedules.apply(change)
    return {'ok', results}
end

-- It has its own name because it needs no confirmation from replicas: if a failover loses it, the schedule fires again.
function api.fire_schedule(queue, request)
    return api.replace_schedule(queue, request)
end
