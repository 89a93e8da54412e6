-- Looking at jobs, groups and queues (Q11, Q14). These calls clean one round first, so that what they count is true
-- now.

-- "1" if a call waits for the next change of the job.
function functions.get(key, args)
    open(key[1])
    local record = call('HGET', keys.jobs, args[1])
    if not record then
        return false
    end
    if args[2] == '1' then
        local job = read(args[1])
        if is_live(job) and job.is_awaited == 0 then
            job.is_awaited = 1
            write_run(job)
        end
    end
    return show(args[1], record)
end

-- An id, a number. Returns the id of the job that is so many places behind, or 0.
function functions.skip_jobs(key, args)
    open(key[1])
    local ids = list_in_order(args[1], NEVER, tonumber(args[2]))
    return #ids == tonumber(args[2]) and to_number(ids[#ids]) or 0
end

function functions.find_key(key, args)
    open(key[1])
    local holder = key_holder(args[1])
    return holder and to_number(holder) or 0
end

-- The states that people name, by ours.
local SHOWN = {[PENDING] = 'pending', [PARKED] = 'pending', [PROCESSING] = 'processing', [DONE] = 'done'}

-- Returns up to n ids after one, the lowest first. The processing jobs are few, so all of them are sorted.
local function list_ids(state, after, n)
    if state == 'dead' or state == 'done' then
        return call('ZRANGEBYLEX', keys[state], '(' .. after, '+', 'LIMIT', 0, n)
    end
    local ids = {}
    if state == 'processing' then
        for _, members in ipairs({call('ZRANGE', keys.running, 0, -1), call('SMEMBERS', keys.lapsed)}) do
            for _, id in ipairs(members) do
                if to_number(id) > to_number(after) then
                    ids[#ids + 1] = id
                end
            end
        end
        table.sort(ids, function(a, b) return to_number(a) < to_number(b) end)
        return {unpack(ids, 1, math.min(n, #ids))}
    end
    return list_in_order(after, NEVER, n)
end

-- What a job must have, or "" for any: state, group, name, reason, cause, since, until, a part of its error, the last
-- id.
local SELECTED = 9

local function is_selected(job, args, at)
    local state, group, name, reason, cause, since, till, error, last = unpack(args, at, at + SELECTED - 1)
    if state ~= '' and (SHOWN[job.state] or 'dead') ~= state or group ~= '' and job.group ~= group
            or name ~= '' and job.name ~= name or reason ~= '' and REASONS[job.state] ~= reason
            or last ~= '' and job.number > tonumber(last) then
        return false
    end
    if is_live(job) then
        return cause .. since .. till .. error == ''
    elseif since ~= '' and job.deadline < tonumber(since) or till ~= '' and job.deadline >= tonumber(till) then
        return false
    elseif cause == '' and error == '' then
        return true
    end
    local of = call('HGET', keys.notes, job.id .. 'c') or ''
    local text = (call('HGET', keys.notes, job.id .. 'e') or '') .. '\0' .. of
    return (cause == '' or cause == of) and (error == '' or text:find(error, 1, true) ~= nil)
end

-- Looks at one round of ids, and calls "use" for each selected job, until it has n. Returns the last id it looked at,
-- or "".
local function choose(args, n, after, use)
    local ids = list_ids(args[1], after, ROUND)
    local count = 0
    for _, id in ipairs(ids) do
        local job = read(id)
        if is_selected(job, args, 1) then
            use(job)
            count = count + 1
            if count == n then
                return id
            end
        end
    end
    return #ids == ROUND and ids[#ids] or ''
end

-- SELECTED texts, n, an id, "1" for whole jobs. Returns the id from which to go on or "", and the jobs or their ids.
function functions.select(key, args)
    local found = {''}
    if open(key[1]) then
        found[1] = choose(args, tonumber(args[10]), args[11], function(job)
            found[#found + 1] = args[12] == '1' and show(job.id, job.record) or job.number
        end)
    end
    return found
end

-- SELECTED texts, an id. Deletes one round. Returns the id from which to go on or "", how many were deleted, and up to
-- which number there were jobs before.
function functions.purge(key, args)
    if not open(key[1]) then
        return {'', 0, 0}
    end
    catch_up()
    local jobs, newest = {}, call('GET', keys.counter) or 0
    local last = choose(args, ROUND, args[10], function(job)
        check_unpinned(job)
        jobs[#jobs + 1] = job
    end)
    for _, job in ipairs(jobs) do
        -- An earlier one may have changed its group.
        (is_live(job) and delete or forget)(read(job.id))
    end
    wake_workers()
    close()
    return {last, #jobs, newest}
end

-- n. Returns the jobs that a claim would hand out, if limits of the queue allow so many.
function functions.peek(key, args)
    local rows = {}
    if open(key[1]) then
        catch_up()
        local n = queue.is_paused == 1 and 0 or count_room(math.min(tonumber(args[1]), call('ZCARD', keys.line)))
        local entries = n > 0 and find_first(n, nil) or {}
        for at = 1, #entries, 2 do
            local id = entries[at]:sub(-7)
            rows[#rows + 1] = show(id, call('HGET', keys.jobs, id))
        end
        close()
    end
    return rows
end

-- Counts --------------------------------------------------------------------------------------------------------------

-- How long ago the claim began; then the prefixes of other partitions. Returns an next_due for each.
function functions.outlooks(key, args)
    local found, prefix, time = {}, key[1], nil
    for at = 2, #args + 1 do
        open(prefix, time)
        catch_up()
        found[#found + 1] = foresee_claims(now - args[1])
        close()
        prefix, time = args[at], now
    end
    return found
end

-- Returns since when the oldest ready job (W3) waits: the next job, or one of the first that were enqueued. Or 0.
local function find_oldest_ready()
    local ids, oldest = list_ids('', to_id(0), 100), NEVER
    local first = call('ZRANGE', keys.line, 0, 0)[1]
    ids[#ids + 1] = first and first:sub(-7)
    for _, id in ipairs(ids) do
        local job = read(id)
        if (job.state == PENDING or job.state == PARKED) and job.run_at <= now and not is_expired(job) then
            oldest = math.min(oldest, job.run_at)
        end
    end
    return oldest < NEVER and oldest or 0
end

-- Returns the numbers of pending, processing, done, dead and ready jobs, since when one is ready, the suspension, how
-- many groups are paused, and its next_due.
function functions.stats(key, args)
    if not open(key[1]) then
        return {0, 0, 0, 0, 0, 0, '', 0, {now, 0, 0, {}}}
    end
    local ready, pending = count_ready()
    local processing = call('ZCARD', keys.running) + call('SCARD', keys.lapsed)
    local found = {pending, processing, call('ZCARD', keys.done), call('ZCARD', keys.dead), ready, find_oldest_ready(),
        show_suspension(''), queue.suspensions, foresee_claims(now)}
    close()
    return found
end

-- Groups --------------------------------------------------------------------------------------------------------------

-- Where to go on. Returns where to go on or "0", and the names of some groups.
function functions.list_groups(key, args)
    open(key[1])
    catch_up()
    local found = call('HSCAN', keys.groups, args[1], 'COUNT', ROUND)
    local names = {found[1]}
    for at = 1, #found[2], 2 do
        names[#names + 1] = found[2][at]
    end
    close()
    return names
end

function functions.list_paused(key, args)
    if not open(key[1]) then
        return {}
    end
    catch_up()
    close()
    return call('HKEYS', keys.paused)
end

-- Names. Returns for each group how many jobs live and run, its last claim or 0, its suspension, and when its rate
-- allows a job.
function functions.show_groups(key, args)
    open(key[1])
    local rows = {}
    for at = 1, #args do
        local group = read_group(args[at])
        local last = group.turns ~= '' and select(2, parse(TURN_RECORD, group.turns)) or 0
        rows[at] = {group.live, group.running, last, show_suspension(group.name), next_start(group) or 0}
    end
    return rows
end

-- An id, names. Looks at one round of jobs after the id. Returns where to go on or "", and for each group how many of
-- its jobs it has seen, their highest priority, the first enqueue, and how many are parked.
function functions.look_for_members(key, args)
    open(key[1])
    local rows, places = {}, {}
    for at = 2, #args do
        places[args[at]] = at
        rows[at] = {0, 0, 0, 0}
    end
    local ids = list_ids('', args[1], ROUND)
    rows[1] = #ids == ROUND and ids[#ids] or ''
    for _, id in ipairs(ids) do
        local job = read(id)
        local row = job.group and is_live(job) and rows[places[job.group]]
        if row then
            row[2] = row[1] == 0 and job.priority or math.max(row[2], job.priority)
            row[3] = row[1] == 0 and job.enqueued_at or math.min(row[3], job.enqueued_at)
            row[1] = row[1] + 1
            row[4] = row[4] + (job.state == PARKED and 1 or 0)
        end
    end
    return rows
end

-- Explanations --------------------------------------------------------------------------------------------------------

local function find_running(name, n)
    local found = {}
    for _, id in ipairs(call('ZRANGE', keys.running, 0, 10 * ROUND - 1)) do
        if #found < n and read(id).group == name then
            found[#found + 1] = id
        end
    end
    return found
end

local function show_some(id)
    local record = id and call('HGET', keys.jobs, id)
    return record and show(id, record) or ''
end

-- An id or "", a group or "". Returns what decides whether the job, or the next one of the group, can run: now, the
-- options, the suspensions of queue and group, the job, the next job of its group, its running jobs, limits, when its
-- rate allows a job.
function functions.explain_input(key, args)
    local exists = open(key[1])
    if exists then
        catch_up()
    end
    local job = args[1] ~= '' and read(args[1]) or nil
    local name = job and (job.group or '') or args[2]
    local named = call('GET', keys.options) or ''
    local found = {now, named, show_suspension(''), '', show_some(job and job.id), '', {}, {}, 0}
    if exists then
        found[8] = show_limits()
    end
    if name ~= '' then
        local group = read_group(name)
        found[4], found[6], found[9] = show_suspension(name), show_some(find_next(group)), next_start(group) or 0
        if group.running > 0 then
            for at, id in ipairs(find_running(name, math.min(group.running, options.per_group))) do
                found[7][at] = show_some(id)
            end
        end
    end
    close()
    return found
end

-- Whether people see the queue in the list: it has jobs, options or a suspension.
function functions.is_used(key, args)
    open(key[1])
    local named = call('GET', keys.options)
    local jobs = count_live() + call('ZCARD', keys.dead) + call('ZCARD', keys.done)
    return (jobs > 0 or named and named ~= '{}' or call('HLEN', keys.paused) > 0) and 1 or 0
end

-- Causes (D2) ---------------------------------------------------------------------------------------------------------

-- SELECTED texts, a cause, the last death that was seen of it or "". Looks at the deaths of this cause or of the next
-- one, the last first. Returns the cause, or "" if there is no other one; the death from which to go on or "", how many
-- deaths it looked at, and the selected ones: time, id.
function functions.list_deaths(key, args)
    open(key[1])
    local cause, last = args[10], args[11]
    if last == '' then
        local after = cause == '' and '-' or '(' .. cause .. '\1'
        local next = call('ZRANGEBYLEX', keys.causes, after, '+', 'LIMIT', 0, 1)[1]
        if not next then
            return {''}
        end
        cause = next:sub(1, #next - 16)
        last = cause .. '\1'
    end
    local members = call('ZREVRANGEBYLEX', keys.causes, '(' .. last, '[' .. cause .. '\0', 'LIMIT', 0, ROUND)
    local found = {cause, #members == ROUND and members[#members] or '', #members}
    for _, member in ipairs(members) do
        local at, number = parse('>I8I7', member, #member - 14)
        if is_selected(read(to_id(number)), args, 1) then
            found[#found + 1], found[#found + 2] = at, number
        end
    end
    return found
end

-- A cause. Returns its first death: time, id.
function functions.first_death(key, args)
    open(key[1])
    local member = call('ZRANGEBYLEX', keys.causes, '[' .. args[1] .. '\0', '+', 'LIMIT', 0, 1)[1]
    local at, number = parse('>I8I7', member, #member - 14)
    return {at, number}
end

-- A name. Whether jobs of this group wait, run or are dead, or the group is paused (W6).
function functions.is_group(key, args)
    open(key[1])
    if call('HEXISTS', keys.groups, args[1]) == 1 or call('HEXISTS', keys.paused, args[1]) == 1 then
        return 1
    end
    for _, id in ipairs(call('ZRANGE', keys.dead, 0, ROUND - 1)) do
        if read(id).group == args[1] then
            return 1
        end
    end
    return 0
end
