-- New jobs (Q1, Q2, Q15).

-- What to do if the key is taken; whether the next number is an instant; the delay or the instant
local WHEN_RECORD = '>BBi8'
local NONE = -2 ^ 63
local RETURN, REPLACE, RAISE = 0, 1, 2

-- Returns the job of these values: "" or WHEN_RECORD, and what JOB_RECORD has after the first two instants.
local function new_job(when, text)
    local job = read_record(pack('>I7', 0), pack('>i8i8', now, now) .. text)
    if when ~= '' then
        local is_instant, time
        job.on_conflict, is_instant, time = parse(WHEN_RECORD, when)
        job.run_at = is_instant == 1 and time or now + time
        job.first_run_at = job.run_at
    end
    if job.has_extras then
        -- The caller does not know the time, so these two are durations.
        job.expires_at = job.expires_at == NONE and 0 or math.max(now + job.expires_at, 1)
        job.key_until = job.key_until == NONE and 0 or now + job.key_until + 1
    end
    return job
end

-- T2: in a transport, the first message of a group sets the priority of the group.
local function arrive(job)
    local group = read_group(job.group)
    if group.live == 0 then
        -- L8: the last job of the group may have ended in the same call.
        group.priority, group.turns = job.priority, ''
    end
    group.live = group.live + 1
    if options.mode == TRANSPORT then
        job.priority = group.priority
    end
end

local function store(job, add)
    write_record(job)
    add(job.id)
    take_key(job)
    if job.expires_at > now then
        call('ZADD', keys.later, job.expires_at, 'x' .. job.id)
        remind(job.expires_at)
    end
    job.state = PENDING
    rest(job)
end

-- Q15: gives a waiting job another payload and ready time.
local function replace(id, new)
    local job = read(id)
    take_out(job)
    job.run_at, job.first_run_at, job.payload = new.run_at, new.run_at, new.record:sub(new.payload_at)
    write_record(job)
    if job.was_changed then
        write_run(job)
    end
    rest(job)
    if job.group then
        fill(read_group(job.group))
    end
end

-- Returns the first job whose key is taken although it must not be, as {"taken", id, key}, or nil.
local function find_refused(jobs)
    local planned = {}
    for _, job in ipairs(jobs) do
        if job.key then
            local holder, other = nil, planned[job.key]
            if not other then
                holder = key_holder(job.key)
                other = holder and read(holder)
            end
            local waits = other and (not holder or other.state == PENDING) and not is_expired(other)
            local is_refused = job.on_conflict == RAISE
                or job.on_conflict == REPLACE and not (waits and other.name == job.name)
            if is_refused and (holder or other) then
                return {'taken', holder and to_number(holder) or 0, job.key}
            elseif not holder and not other and (not is_expired(job) or job.key_until - 1 > now) then
                planned[job.key] = job
            end
        end
    end
end

local function enqueue_one(job, number)
    job.number, job.id = number, to_id(number)
    if job.group then
        arrive(job)
    end
    store(job, add_to_order)
end

-- For each job WHEN_RECORD and its record. Returns their ids, or minus the ids of the jobs that have their keys. Or
-- returns {"taken", id, key} or {"no group"} for the first job that is refused, and stores nothing.
local function enqueue(args, first, batch)
    local jobs, ids, have_keys = {}, {}, false
    for at = first, #args, 2 do
        local job = new_job(args[at], args[at + 1])
        if options.mode == TRANSPORT and not job.group then
            return {'no group'}
        end
        have_keys = have_keys or job.key
        jobs[#jobs + 1] = job
    end
    local refused = have_keys and find_refused(jobs)
    if refused then
        return refused
    end
    local number = draw(#jobs)
    for at, job in ipairs(jobs) do
        local holder = job.key and key_holder(job.key)
        if holder then
            ids[at] = -to_number(holder)
            if job.on_conflict == REPLACE then
                replace(holder, job)
            end
        else
            job.batch = batch or 0
            enqueue_one(job, number)
            ids[at], number = number, number + keys.step
        end
    end
    wake_workers()
    return ids
end

function functions.enqueue(key, args)
    if not open(key[1]) then
        return false
    end
    if options.mode == TRANSPORT then
        catch_up()
    end
    local ids = enqueue(args, 1)
    close()
    return ids
end

-- Records of jobs that are ready now and have no extras, which most are. Does the same as "enqueue", but calls few
-- functions, and returns only the first id. The others are "keys.step" apart.
function functions.enqueue_plain(key, args)
    if not open(key[1]) then
        return false
    end
    if options.mode == TRANSPORT then
        local values = {}
        for at = 1, #args do
            values[2 * at - 1], values[2 * at] = '', args[at]
        end
        local ids = functions.enqueue(key, values)
        return ids[1] == 'no group' and ids or ids[1]
    end
    -- Tables with room for one job, because growing takes longer than filling them.
    local ids, records, entries, waiting = {nil}, {nil, nil}, {nil, nil}, 0
    local instant, first = pack('>i8', now), draw(#args)
    local number = first
    for at = 1, #args do
        local text = instant .. instant .. args[at]
        local priority, group_size = parse('>i4H', args[at])
        local id = to_id(number)
        ids[at] = id
        records[2 * at - 1], records[2 * at] = id, text
        if group_size == 0 then
            entries[waiting + 1], entries[waiting + 2] = -priority, instant .. id
            waiting = waiting + 2
        else
            local group = read_group(text:sub(JOB_SIZE + 1, JOB_SIZE + group_size))
            group.live = group.live + 1
            join(group, number, priority, now, now)
        end
        number = number + keys.step
    end
    call_many('HSET', keys.jobs, records)
    call_many('RPUSH', keys.order, ids)
    call_many('ZADD', keys.line, entries)
    wake_workers()
    close()
    return first
end
