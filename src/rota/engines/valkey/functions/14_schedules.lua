-- Schedules (section S). What they mean is decided by the callers; here each change is one step.

local SCHEDULES = 'rota:{store}:schedules'      -- name → version, last job or 0; the rest as JSON
local SCHEDULE_RECORD = '>i8i8'

-- Returns the time and the schedule, or "".
function functions.read_schedule(key, args)
    open(key[1])
    return {now, call('HGET', SCHEDULES, args[1]) or ''}
end

-- Returns the time and all schedules.
function functions.list_schedules(key, args)
    open(key[1])
    return {now, call('HVALS', SCHEDULES)}
end

local function read_version(name)
    local record = call('HGET', SCHEDULES, name)
    return record and parse(SCHEDULE_RECORD, record) or 0
end

local function store_schedule(name, text, last_job)
    if text == '' then
        call('HDEL', SCHEDULES, name)
    else
        call('HSET', SCHEDULES, name, pack(SCHEDULE_RECORD, draw(1), last_job) .. text)
    end
    call('PUBLISH', 'rota:events', 'w')
end

-- name, the version that is there or "0", the new text or "" to delete it, the last job or "0"; then jobs. Returns
-- {"changed"} if another version is there, else the ids of the jobs, or why one was refused.
function functions.replace_schedule(key, args)
    open(key[1])
    if read_version(args[1]) ~= tonumber(args[2]) then
        return {'changed'}
    end
    local ids = enqueue(args, 5)
    if ids[1] == 'taken' or ids[1] == 'no group' then
        return ids
    end
    store_schedule(args[1], args[3], #ids > 0 and math.abs(ids[#ids]) or tonumber(args[4]))
    close()
    return ids
end
