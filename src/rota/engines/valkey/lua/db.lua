-- Access to the database, with write batching.
--
-- The other modules handle one job at a time. db.write() merges their consecutive writes to a key into one variadic
-- command, so claiming 1,000 jobs takes about as many commands as claiming one.

-- unpack() fails above 8,000 values. Must be even, to keep field-value pairs together.
local MAX_ARGUMENTS = 2000

local function flush_key(key)
    local buffer = context.buffers[key]
    if buffer then
        context.buffers[key] = nil
        redis.call(buffer.command, key, unpack(buffer, 1, buffer.size))
    end
end

function db.flush()
    for key in pairs(context.buffers) do
        flush_key(key)
    end
end

-- Buffers one item of an HSET, HDEL, ZADD or ZREM. A dry run discards it.
function db.write(command, key, first, second)
    if context.is_dry_run then
        return
    end
    local buffer = context.buffers[key]
    if not buffer or buffer.command ~= command or buffer.size == MAX_ARGUMENTS then
        flush_key(key)
        buffer = {command = command, size = 0}
        context.buffers[key] = buffer
    end
    local size = buffer.size + 1
    buffer[size] = first
    if second then
        size = size + 1
        buffer[size] = second
    end
    buffer.size = size
end

-- Runs a single-key command immediately, after any buffered writes to its key.
function db.call(command, key, ...)
    flush_key(key)
    return redis.call(command, key, ...)
end

function db.exists(key)
    return db.call('EXISTS', key) == 1
end

-- HMGET for any number of fields.
function db.get_many(key, fields)
    local values = {}
    for first = 1, #fields, MAX_ARGUMENTS do
        local chunk = db.call('HMGET', key, unpack(fields, first, math.min(first + MAX_ARGUMENTS - 1, #fields)))
        values = first == 1 and chunk or util.extend(values, chunk)
    end
    return values
end

-- Counts the strings in a list as read by this call, and returns the list.
function db.count_bytes(values)
    for i = 1, #values do
        if type(values[i]) == 'string' then
            context.bytes_read = context.bytes_read + #values[i]
        end
    end
    return values
end

-- Returns whether the call has read as much as one page may have.
function db.is_page_full()
    return context.bytes_read >= context.page_bytes
end

-- Reads a MessagePack table from a hash. Returns false if the field does not exist.
function db.get_table(key, field)
    local encoded = db.call('HGET', key, field)
    return encoded and cmsgpack.unpack(encoded)
end

function db.set_table(key, field, value)
    db.write('HSET', key, field, cmsgpack.pack(value))
end

-- Returns the next HSCAN cursor and a page of field names.
function db.scan_fields(key, cursor)
    local next_cursor, items = unpack(db.call('HSCAN', key, cursor, 'COUNT', SCAN_LIMIT))
    local fields = {}
    for i = 1, #items, 2 do
        fields[#fields + 1] = items[i]
    end
    return next_cursor, fields
end

-- Returns a page of a sorted set whose scores are all 0.
function db.members_after(key, after, limit)
    return db.call('ZRANGEBYLEX', key, '(' .. after, '+', 'LIMIT', 0, util.format_int(math.min(limit, NEVER)))
end

function db.lowest_score(key)
    return tonumber(db.call('ZRANGE', key, 0, 0, 'WITHSCORES')[2]) or NEVER
end

-- Removes and returns up to "limit" members whose scores are in an inclusive range.
function db.pop_by_score(key, min, max, limit)
    local members = db.call('ZRANGEBYSCORE', key, min, max, 'LIMIT', 0, limit)
    for _, member in ipairs(members) do
        db.write('ZREM', key, member)
    end
    return members
end

-- Returns the name of a key that belongs to the whole store.
function db.store_key(name)
    return context.namespace .. '{store}:' .. name
end

function db.server_time()
    local time = redis.call('TIME')
    return time[1] * 1000000 + time[2]
end

-- Publishes a wake-up. Failures, such as an ACL without channels, are ignored because waiters also poll.
function db.publish_event(message)
    redis.pcall('PUBLISH', context.namespace .. 'events', message)
end
