-- Worker reports, metrics and the audit log.
--
-- Each minute, hour and day has two hashes of JSON rows: "task_metrics", by queue and task, and "queue_metrics", with
-- their sums and the ready count. Charts read only the second, so their cost does not depend on the number of tasks.

local MINUTE = 60 * 1000000
local COUNTERS = {'done', 'failed', 'retried', 'duration'}

-- Metrics

local function intervals_key(resolution)
    return db.store_key('metric_intervals:' .. resolution)
end

local function metrics_key(level, resolution, start)
    return db.store_key(level .. '_metrics:' .. resolution .. ':' .. start)
end

local function interval_start(length)
    return util.format_int(now - now % length)
end

local function read_row(key, field)
    local encoded = db.call('HGET', key, field)
    return encoded and cjson.decode(encoded) or {done = 0, failed = 0, retried = 0, duration = 0, histogram = {}}
end

local function add_to_row(key, field, metric, histogram)
    local row = read_row(key, field)
    for _, counter in ipairs(COUNTERS) do
        row[counter] = row[counter] + metric[counter]
    end
    for bucket, count in pairs(histogram) do
        row.histogram[bucket] = (row.histogram[bucket] or 0) + count
    end
    db.write('HSET', key, field, cjson.encode(row))
end

function monitoring.delete_metrics(resolution, max_start)
    for _, start in ipairs(db.pop_by_score(intervals_key(resolution), '-inf', max_start, -1)) do
        db.call('UNLINK', metrics_key('task', resolution, start))
        db.call('UNLINK', metrics_key('queue', resolution, start))
    end
end

local function record_metrics(resolution, metrics, samples)
    local start = interval_start(resolution.length)
    local by_task, by_queue = metrics_key('task', resolution.name, start), metrics_key('queue', resolution.name, start)
    for _, metric in ipairs(metrics) do
        add_to_row(by_task, metric.queue .. '\0' .. (metric.name or ''), metric, metric.histogram)
        add_to_row(by_queue, metric.queue, metric, {})
    end
    for name, count in pairs(samples) do
        local row = read_row(by_queue, name)
        row.ready = math.max(row.ready or 0, count)
        db.write('HSET', by_queue, name, cjson.encode(row))
    end
    db.write('ZADD', intervals_key(resolution.name), start, start)
    monitoring.delete_metrics(resolution.name, now - resolution.retention - 1)
end

-- Returns the ready counts of the queues that have not been sampled in this minute.
local function sample_queues(request)
    local key, samples = metrics_key('queue', 'minute', interval_start(MINUTE)), {}
    for _, queue in ipairs(request.queues) do
        if not read_row(key, queue.name).ready then
            local count = queue.ready or queries.count_live(queues.open(queue.prefix))
            samples[queue.name] = math.min(count, request.count_limit)
        end
    end
    return samples
end

-- Records the server's memory usage once a minute, if the user may run INFO.
local function sample_memory(retention)
    local key, minute = db.store_key('memory_samples'), interval_start(MINUTE)
    if db.call('ZCOUNT', key, minute, minute) == 0 then
        local info = redis.pcall('INFO', 'memory')
        local used = type(info) == 'string' and info:match('used_memory:(%d+)')
        if used then
            db.write('ZADD', key, minute, minute .. ':' .. used)
        end
        db.pop_by_score(key, '-inf', now - retention, -1)
    end
end

-- Returns {start of the interval, field, row} for each row.
-- Request: resolution, since, before, by_task, queue?
function api.list_metrics(_, request)
    local rows = {}
    local starts = db.call('ZRANGEBYSCORE', intervals_key(request.resolution), request.since, request.before - 1)
    for _, start in ipairs(starts) do
        local items = db.call('HGETALL', metrics_key(request.by_task and 'task' or 'queue', request.resolution, start))
        for i = 1, #items, 2 do
            if not request.queue or items[i]:match('^%Z*') == request.queue then
                rows[#rows + 1] = {tonumber(start), items[i], items[i + 1]}
            end
        end
    end
    return rows
end

-- Workers

-- A worker is stored as {id, started_at, seen_at, about}.
local function record_worker(id, about, retention)
    local workers, last_seen = db.store_key('worker_rows'), db.store_key('workers_seen')
    if about then
        local previous = db.get_table(workers, id)
        db.set_table(workers, id, {id, previous and previous[2] or now, now, about})
        db.write('ZADD', last_seen, now, id)
    else
        db.write('HDEL', workers, id)
        db.write('ZREM', last_seen, id)
    end
    for _, lost_id in ipairs(db.pop_by_score(last_seen, '-inf', now - retention - 1, SCAN_LIMIT)) do
        db.write('HDEL', workers, lost_id)
    end
end

-- Returns the ready counts that this report sampled. The caller counts partitioned queues itself.
-- Request: worker, about?, retention, count_limit, metrics, queues = list of {name, prefix or ready},
-- resolutions = list of {name, length, retention}
function api.report(_, request)
    local samples = sample_queues(request)
    for _, resolution in ipairs(request.resolutions) do
        record_metrics(resolution, request.metrics, samples)
    end
    sample_memory(request.retention)
    record_worker(request.worker, request.about, request.retention)
    return util.named_reply(samples)
end

function api.list_workers()
    return {now, util.map(db.call('HVALS', db.store_key('worker_rows')), cmsgpack.unpack)}
end

-- Request: worker
function api.registered_at(_, request)
    local worker = db.get_table(db.store_key('worker_rows'), request.worker)
    return worker and worker[2]
end

-- Audit log

-- An entry is stored as {id, time, fields}, with its ID as the score.
-- Request: max_entries, entries = list of {fields (JSON), at?}
function api.append_audit(_, request)
    local key = db.store_key('audit_log')
    local id = tonumber(db.call('ZRANGE', key, -1, -1, 'WITHSCORES')[2]) or 0
    for _, entry in ipairs(request.entries) do
        id = id + 1
        db.write('ZADD', key, id, cmsgpack.pack({id, entry.at or now, entry.fields}))
    end
    db.pop_by_score(key, '-inf', id - request.max_entries, -1)
end

-- Request: limit, before?
function api.list_audit(_, request)
    local max_id = request.before and request.before - 1 or '+inf'
    local entries = db.call('ZREVRANGEBYSCORE', db.store_key('audit_log'), max_id, '-inf', 'LIMIT', 0, request.limit)
    return util.map(entries, cmsgpack.unpack)
end
