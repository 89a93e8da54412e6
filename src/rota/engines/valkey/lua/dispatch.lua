-- The wrapper around every entry point, and the checks made when a store is opened.
--
-- Redis does not roll back a function that fails halfway. Entry points therefore validate a request completely before
-- they apply any of it.

-- Runs an entry point. keys[1] is the key prefix of a queue or of the store, args[1] is the request as JSON, and the
-- remaining arguments are its attachments. With is_read_only, a query skips the timers and its writes are discarded.
function dispatch(name, keys, args, is_read_only)
    local request = cjson.decode(args[1])
    now = request.now or db.server_time()
    context = {
        namespace = keys[1]:match('^[^{]*'),
        is_cluster = #keys > 1,
        args = args,
        transaction = request.transaction,
        queues = {},
        job_options = {},
        buffers = {},
        bytes_read = 0,
        bytes_freed = 0,
        page_bytes = request.page_bytes or PAGE_BYTES,
        is_read_only = is_read_only,
        is_dry_run = is_read_only,
    }
    local queue = queues.open(keys[1])
    if request.must_write then
        -- WAIT only covers what its own connection has written. A repeated call finds its work done and writes nothing,
        -- so WAIT would succeed at once, although the replicas may still lack the first call's write. They apply writes
        -- in order, so confirming this one confirms that one too. The key has the call's hash tag.
        db.call('SET', keys[1]:match('^[^}]*}:') .. 'last_write', util.format_int(now))
    end
    local reply = api[name](queue, request)
    queues.flush()
    context = nil
    return reply
end

-- Returns how long this library has been unused, so that a newer version can delete it. A restart resets it to 0.
function idle_seconds()
    now = now or db.server_time()
    return (db.server_time() - now) / 1000000
end

-- Changes nothing, but makes the caller wait until the replicas have all earlier writes.
function api.confirm()
end

function api.now()
    return now
end

-- Every command that the library needs, with its minimum number of arguments after the key.
local REQUIRED_COMMANDS = {
    EXISTS = 0, GET = 0, SET = 1, UNLINK = 0,
    HDEL = 1, HEXISTS = 1, HGET = 1, HGETALL = 0, HKEYS = 0, HMGET = 1, HSCAN = 1, HSET = 2, HSTRLEN = 1,
    HVALS = 0,
    ZADD = 2, ZCARD = 0, ZCOUNT = 2, ZRANGE = 2, ZRANGEBYLEX = 2, ZRANGEBYSCORE = 2, ZREM = 1,
    ZREVRANGEBYLEX = 2, ZREVRANGEBYSCORE = 2, ZSCORE = 1,
}

-- Returns the required commands that the user's ACL denies. Any of them could abort a function halfway.
function api.denied_commands(store)
    local denied = {}
    for command, count in pairs(REQUIRED_COMMANDS) do
        if not redis.acl_check_cmd(command, store.keys.meta, unpack({'0', '0'}, 1, count)) then
            denied[#denied + 1] = command
        end
    end
    return denied
end
