-- Jobs. What is written once stands in "jobs", and what claims change in "runs", so that an ack reads no payload, and a
-- waiting job that was never claimed has only one record. Both begin with what claims and acks look at.

-- The states of a job. A transport parks a message that was given back with a delay: it runs in all but name (T4).
local PENDING, PROCESSING, PARKED, DONE, FAILED, EXHAUSTED, EXPIRED = 0, 1, 2, 3, 4, 5, 6
local REASONS = {[FAILED] = 'failed', [EXHAUSTED] = 'max attempts exceeded', [EXPIRED] = 'expired'}

-- enqueued_at, run_at; then what the caller has packed: priority, size of the group, whether the next claim finds a
-- run, size of the extras, visibility, backoff, max_attempts (0: any number), size of the name; group, name, extras,
-- payload
local JOB_RECORD = '>i8i8i4HBI4i8i8I4H'
local JOB_SIZE = 49
-- Most jobs have none of these: expires_at, key_until, keep_done, keep_dead, batch, size of the key; the key, the
-- headers. key_until 0: the key is free from the first claim on, otherwise one more than the instant. keep_dead 0: for
-- ever, otherwise one more than the time.
local EXTRAS_RECORD = '>i8i8i8i8i8H'
-- token, deadline or end, state, holds a place among the running jobs, has more than its records, a call waits for its
-- next change, pinned by a transaction, size of the group, claimed_at, run_at, attempts, releases, sizes of the record
-- and the last error that a claim returns after it; id, group, worker
-- Each one has more than 64 bytes. Servers keep a hash with shorter ones as a text, and search it from its beginning.
local RUN_RECORD = '>i8i8BBBBBI4i8i8I4I4I4I4x'
local RUN_SIZE = 65                 -- with the id
local CLAIMED = 0x0101000000        -- the five bytes after the deadline, if there is nothing else to look at

-- Ids are members of sets and fields of hashes. As 7 bytes they sort like numbers.
local function to_id(number)
    return pack('>I7', number)
end

local function to_number(id)
    return (parse('>I7', id))
end

local function read_extras(job, text)
    local key_size, at
    job.expires_at, job.key_until, job.keep_done, job.keep_dead, job.batch, key_size, at = parse(EXTRAS_RECORD, text)
    job.key = key_size > 0 and text:sub(at, at + key_size - 1) or nil
    job.headers = text:sub(at + key_size)
end

local function write_extras(job)
    local key = job.key or ''
    return pack(EXTRAS_RECORD, job.expires_at, job.key_until, job.keep_done, job.keep_dead, job.batch, #key) .. key
        .. job.headers
end

-- Reads what was written once.
local function read_record(id, record)
    local job = {id = id, number = to_number(id)}
    local group_size, name_size, extras_size, at
    job.enqueued_at, job.run_at, job.priority, group_size, job.has_run, extras_size, job.visibility, job.backoff,
        job.max_attempts, name_size, at = parse(JOB_RECORD, record)
    job.first_run_at = job.run_at
    job.group = group_size > 0 and record:sub(at, at + group_size - 1) or nil
    at = at + group_size
    job.name = record:sub(at, at + name_size - 1)
    at = at + name_size
    if extras_size > 0 then
        job.has_extras = true
        read_extras(job, record:sub(at, at + extras_size - 1))
    else
        job.expires_at, job.keep_done, job.keep_dead, job.batch = 0, 0, 0, 0
    end
    job.payload_at = at + extras_size
    job.record = record
    return job
end

local function write_record(job)
    local group, extras = job.group or '', job.has_extras and write_extras(job) or ''
    call('HSET', keys.jobs, job.id, pack(JOB_RECORD, job.enqueued_at, job.first_run_at, job.priority, #group,
        job.has_run, #extras, job.visibility, job.backoff, job.max_attempts, #job.name) .. group .. job.name .. extras
        .. (job.payload or job.record:sub(job.payload_at)))
end

local function read_run(job, record)
    job.was_changed = record and true
    if record then
        local group_size
        job.token, job.deadline, job.state, job.holds, job.has_more, job.is_awaited, job.is_pinned, group_size,
            job.claimed_at, job.run_at, job.attempts, job.releases = parse(RUN_RECORD, record)
        job.worker = record:sub(RUN_SIZE + group_size + 1)
        if job.key_until == 0 and job.attempts + job.releases > 0 then
            job.key = nil                   -- Q15: it was free from the first claim on
        end
    else
        job.token, job.deadline, job.claimed_at, job.attempts, job.releases = 0, 0, 0, 0, 0
        job.state, job.holds, job.has_more, job.is_awaited, job.is_pinned = PENDING, 0, 0, 0, 0
        job.worker = ''
    end
    return job
end

-- Returns a job with everything that its operations need, or nil.
local function read(id)
    local record = call('HGET', keys.jobs, id)
    return record and read_run(read_record(id, record), call('HGET', keys.runs, id)) or nil
end

local function is_expired(job)
    return job.expires_at ~= 0 and job.expires_at <= now
end

-- Whether its last claim has lapsed and no attempt is left, so that the next claim makes it a dead letter.
local function is_exhausted(job)
    return job.state == PROCESSING and job.deadline < now and job.is_pinned == 0
        and job.max_attempts > 0 and job.attempts >= job.max_attempts
end

local function is_live(job)
    return job.state < DONE
end

local function write_run(job)
    local group = job.group or ''
    call('HSET', keys.runs, job.id, pack(RUN_RECORD, job.token, job.deadline, job.state, job.holds, job.has_more,
        job.is_awaited, job.is_pinned, #group, job.claimed_at, job.run_at, job.attempts, job.releases, 0, 0) .. job.id
        .. group .. job.worker)
    if job.has_run == 0 and job.holds == 0 and is_live(job) then
        job.has_run = 1
        write_record(job)
    end
end

-- Errors, failures, progress and results are rare, and stand in "notes" under the id and a letter.
local function note(job, letter, text)
    job.has_more = 1
    call('HSET', keys.notes, job.id .. letter, text)
end

-- "order" has the ids of all jobs, the lowest first, which is how people read them. It is a list, because a sorted set
-- takes ten times the memory, and a stream takes ten times as long to delete an id. An id stays in it after its job is
-- gone, until "tidy_order" takes it out. "late" has the ids that do not fit into the list: those that a transaction
-- committed after higher ones, and those of jobs that stay longer than the jobs behind them.
local function add_to_order(id)
    call('RPUSH', keys.order, id)
end

local function add_late(id)
    call('ZADD', keys.late, to_number(id), id)
    set('last_late', math.max(queue.last_late, to_number(id)))
end

local function add_late_to_order(id)
    local last = call('LINDEX', keys.order, -1)
    if last and to_number(last) > to_number(id) then
        add_late(id)
    else
        add_to_order(id)
    end
end

local function tidy_order()
    if call('LLEN', keys.order) + call('ZCARD', keys.late) - call('HLEN', keys.jobs) < ROUND then
        return
    end
    -- Most often, the oldest jobs are gone. But the newest ones may be, while older ones wait.
    local are_newest_gone = call('HEXISTS', keys.jobs, call('LINDEX', keys.order, ROUND - 1)) == 1
        and call('HEXISTS', keys.jobs, call('LINDEX', keys.order, -ROUND)) == 0
    local ids = call(are_newest_gone and 'RPOP' or 'LPOP', keys.order, ROUND)
    local records = call('HMGET', keys.jobs, unpack(ids))
    for at = #ids, 1, -1 do
        if records[at] and are_newest_gone then
            add_to_order(ids[at])
        elseif records[at] then
            add_late(ids[at])
        end
    end
end

-- Returns how many ids of the list are not above this one.
local function find_in_order(number)
    local first, last = 0, call('LLEN', keys.order)
    while first < last do
        local middle = math.floor((first + last) / 2)
        if to_number(call('LINDEX', keys.order, middle)) > number then
            last = middle
        else
            first = middle + 1
        end
    end
    return first
end

-- Returns up to n ids after one and up to the number of another one, the lowest first.
local function list_in_order(after, last, n)
    local ids, at = {}, find_in_order(to_number(after))
    local stop = find_in_order(last)
    while #ids < n and at < stop do
        for _, id in ipairs(call('LRANGE', keys.order, at, math.min(at + ROUND, stop) - 1)) do
            if #ids < n and call('HEXISTS', keys.jobs, id) == 1 then
                ids[#ids + 1] = id
            end
        end
        at = at + ROUND
    end
    local late = call('ZRANGEBYSCORE', keys.late, string.format('(%.0f', to_number(after)),
        string.format('%.0f', last), 'LIMIT', 0, n)
    if #late > 0 then
        for _, id in ipairs(late) do
            ids[#ids + 1] = id
        end
        table.sort(ids, function(a, b) return to_number(a) < to_number(b) end)
        return {unpack(ids, 1, math.min(n, #ids))}
    end
    return ids
end

-- Deletes all that is stored of jobs.
local function erase(ids, have_notes)
    for at = 1, have_notes and #ids or 0 do
        local id = ids[at]
        call('HDEL', keys.notes, id .. 'e', id .. 'c', id .. 'f', id .. 'p', id .. 'r')
    end
    for at = 1, queue.last_late > 0 and #ids or 0 do
        if to_number(ids[at]) <= queue.last_late and call('ZREM', keys.late, ids[at]) == 1
                and call('EXISTS', keys.late) == 0 then
            set('last_late', 0)
        end
    end
    call_many('HDEL', keys.jobs, ids)
    call_many('HDEL', keys.runs, ids)
    -- Looks at ROUND ids for each ROUND / 2 jobs, so that it does not fall behind.
    if now % (ROUND / 2) < #ids then
        tidy_order()
    end
end

-- Wakes the calls that wait for a change of this job (Q16).
local function wake_callers(job)
    if job.is_awaited == 1 then
        job.is_awaited = 0
        call('PUBLISH', 'rota:events', 'j' .. string.format('%.0f', job.number))
    end
end
