-- Paused groups and queues. A pause is stored as {since, ends_at, reason} under the group's name.
--
-- The pause of the whole store is that of the internal queue. In a cluster, a partition cannot read the store's slot,
-- so it has a copy in its "meta", which pauses.py keeps up to date.

-- Stands for the whole queue. Group names are never empty.
pauses.QUEUE = ''

function pauses.is_paused(queue, name)
    return db.call('HEXISTS', queue.keys.pauses, name) == 1
end

function pauses.get(queue, name)
    return db.get_table(queue.keys.pauses, name)
end

-- Returns the store's pause if it lasts beyond "time". No timer of this queue removes it when it ends.
function pauses.of_store(queue, time)
    local encoded, store_prefix = queue.store_pause, db.store_key('')
    if not context.is_cluster or queue.keys.prefix:sub(1, #store_prefix) == store_prefix then
        encoded = db.call('HGET', db.store_key('queue:rota.bindings:pauses'), pauses.QUEUE)
    end
    local pause = encoded and cmsgpack.unpack(encoded)
    return pause and (pause.ends_at or NEVER) > time and pause
end

local function describe(pause)
    return pause and {pause.since, pause.ends_at or false, pause.reason or false}
end

-- These two return a pause for records.decode_pause(), or false.
function pauses.describe(queue, name)
    return describe(pauses.get(queue, name))
end

function pauses.describe_store(queue)
    return describe(pauses.of_store(queue, now))
end

-- Request: pause? (an attachment)
function api.copy_store_pause(queue, request)
    if request.pause then
        db.write('HSET', queue.keys.meta, 'store_pause', util.attachment(request.pause))
    else
        db.write('HDEL', queue.keys.meta, 'store_pause')
    end
end

function pauses.set(queue, name, pause)
    db.set_table(queue.keys.pauses, name, pause)
    if pause.ends_at then
        timers.add(queue, pause.ends_at, 'resume', name)
    else
        timers.cancel(queue, 'resume', name)
    end
    if name ~= pauses.QUEUE then
        db.write('ZADD', queue.keys.paused_groups, '0', name)
        groups.withdraw_head(queue, groups.load(queue, name))
    end
end

-- Starts or updates a pause, and returns whether it is new.
function pauses.pause(queue, name, reason, ends_at)
    local current = pauses.get(queue, name)
    -- Settling runs no timers, so a pause that has ended may still be stored.
    local is_new = not current or (current.ends_at or NEVER) <= now
    pauses.set(queue, name, {since = is_new and now or current.since, ends_at = ends_at, reason = reason})
    return is_new
end

-- Like pause(), but never shortens an existing pause.
function pauses.extend(queue, name, reason, ends_at)
    local current = pauses.get(queue, name)
    if not current or (current.ends_at or NEVER) < ends_at then
        pauses.pause(queue, name, reason, ends_at)
    end
end

-- Ends a pause, and returns whether there was one.
function pauses.resume(queue, name)
    if db.call('HDEL', queue.keys.pauses, name) == 0 then
        return false
    end
    timers.cancel(queue, 'resume', name)
    if name ~= pauses.QUEUE then
        db.write('ZREM', queue.keys.paused_groups, name)
        groups.offer_head(queue, groups.load(queue, name))
    end
    return true
end
