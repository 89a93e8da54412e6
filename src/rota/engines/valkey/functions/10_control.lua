-- Changes that people make to the jobs and to the line (L7, L9, Q10). And what they look at first.

local NOTES = {'e', 'c', 'f', 'p', 'r'}

-- Returns all that is stored of a job: id, record, run, and its notes.
local function show(id, record)
    local row = {to_number(id), record, call('HGET', keys.runs, id)}
    for at, letter in ipairs(NOTES) do
        row[at + 3] = row[3] and call('HGET', keys.notes, id .. letter)
    end
    return row
end

local function find_parked(name)
    for _, member in ipairs(call('ZRANGE', keys.later, 0, 10 * ROUND - 1)) do
        if member:sub(1, 1) == 'p' and read(member:sub(2)).group == name then
            return member:sub(2)
        end
    end
end

local function find_next(group)
    if group.head ~= 0 then
        return to_id(group.head)
    end
    local parked = options.mode == TRANSPORT and group.running > 0 and find_parked(group.name)
    if parked then
        return parked
    end
    local member = first_waiting(group)
    return member and member:sub(#member - 26, #member - 20)
end

local function count_live()
    return call('HLEN', keys.jobs) - call('ZCARD', keys.dead) - call('ZCARD', keys.done)
end

-- Returns the numbers of ready and of pending jobs.
local function count_ready()
    catch_up()
    local pending = count_live() - call('ZCARD', keys.running) - call('SCARD', keys.lapsed)
    return pending - call('ZCARD', keys.delayed) - call('ZCOUNT', keys.expired, 0, 0), pending
end

-- The options as they were when the caller read them, or ""; the new ones; "1" if they can only change while the queue
-- is empty; the numbers of OPTIONS_RECORD; the names of shared limits. Returns "stored", "changed" if the caller has to
-- read them again, "has jobs", or the name of a limit that does not exist, after "unknown ".
function functions.store_options(key, args)
    local exists = open(key[1])
    if (call('GET', keys.options) or '') ~= args[1] then
        return 'changed'
    elseif args[3] == '1' and count_live() > 0 then
        return 'has jobs'
    end
    local numbers, names = {}, {}
    for at = 4, 11 do
        numbers[at - 3] = tonumber(args[at])
    end
    for at = 12, #args do
        names[at - 11] = args[at]
        if call('HEXISTS', LIMITS, args[at]) == 0 then
            return 'unknown ' .. args[at]
        end
    end
    if exists then
        catch_up()
    end
    for _, name in ipairs(options.shared) do
        call('SREM', SHARING .. name, keys.queue)
    end
    for _, name in ipairs(names) do
        call('SADD', SHARING .. name, keys.queue)
    end
    options = read_options(pack(OPTIONS_RECORD, unpack(numbers)) .. table.concat(names, '\0'))
    call('SET', keys.options, args[2])
    set('options', options)
    queue.exists = true
    close()
    return 'stored'
end

-- Lets the groups stand where the present options say, some groups at a time. Returns where to go on, or "0".
function functions.arrange_groups(key, args)
    open(key[1])
    local found = call('HSCAN', keys.groups, args[1], 'COUNT', ROUND)
    for at = 1, #found[2], 2 do
        local group = read_group(found[2][at])
        if group.head ~= 0 and group.running >= options.per_group then
            fall_back(group)
        elseif group.head ~= 0 then
            step_back(group)
            stand(group)
        end
        fill(group)
    end
    close()
    return found[1]
end

local function check_unpinned(job)
    if job.is_pinned == 1 then
        error({err = string.format('LOCKED a transaction has settled job %.0f', job.number)})
    end
end

function functions.cancel(key, args)
    local job = open(key[1]) and read(args[1])
    if not job or not is_live(job) then
        return 0
    end
    check_unpinned(job)
    delete(job)
    wake_workers()
    close()
    return 1
end

function functions.run_now(key, args)
    local job = open(key[1]) and read(args[1])
    if not job or (job.state ~= PENDING and job.state ~= PARKED) or job.run_at <= now or is_expired(job) then
        return 0
    end
    check_unpinned(job)
    take_out(job)
    job.state, job.run_at = PENDING, now
    write_run(job)
    rest(job)
    wake_workers()
    close()
    return 1
end

-- group or "" for the queue, whether there is a reason, reason, until or "".
function functions.pause(key, args)
    if not open(key[1]) then
        return false
    end
    catch_up()
    local till = tonumber(args[4])
    local changed = pause(args[1], args[2] == '1' and args[3] or nil, till)
    if till and till <= now then
        resume(args[1])
    end
    close()
    return changed
end

function functions.resume(key, args)
    if not open(key[1]) then
        return 0
    end
    catch_up()
    local changed = resume(args[1])
    wake_workers()
    close()
    return changed
end
