-- Ending and renewing claims (Q6, Q7, Q9).

local CLAIM_RECORD = '>I7I7'            -- a job's id and the token of the claim
local CLAIM_SIZE = 14
local MAX_FAILURES = 5
-- when, how long it ran, sizes of worker and error; the worker, the error
local FAILURE_RECORD = '>i8i8HI4'

-- Returns the job if this claim may still settle it.
local function find_claimed(claim)
    local job = read(claim:sub(1, 7))
    if not job or job.state ~= PROCESSING or job.token ~= parse('>I7', claim, 8) then
        return nil
    end
    if job.holds == 1 and (job.deadline >= now or job.is_pinned == 1) then
        return job
    end
    if options.mode == TRANSPORT and not is_expired(job) then
        -- T3: a lapsed lease counts until the next claim in the group.
        local _, token = last_claim(read_group(job.group))
        return token == job.token and job or nil
    end
    return nil
end

local function note_failure(job, error, cause)
    if error ~= '' then
        note(job, 'e', error)
        note(job, 'c', cause)
    end
    local failures = call('HGET', keys.notes, job.id .. 'f') or ''
    local starts, at = {}, 1
    while at <= #failures do
        starts[#starts + 1] = at
        local _, _, worker_size, error_size, text = parse(FAILURE_RECORD, failures, at)
        at = text + worker_size + error_size
    end
    if #starts == MAX_FAILURES then
        failures = failures:sub(starts[2])
    end
    local failure = pack(FAILURE_RECORD, now, now - job.claimed_at, #job.worker, #error) .. job.worker .. error
    note(job, 'f', failures .. failure)
end

-- T4: a message that was given back with a delay holds up its group.
local function park(job)
    local group = read_group(job.group)
    job.state, job.holds = PARKED, 1
    group.running = group.running + 1
    if group.head ~= 0 then
        -- Another message was next, because the lease had lapsed.
        fall_back(group)
    end
    if is_expired(job) then
        call('ZADD', keys.expired, 0, job.id)
    else
        call('ZADD', keys.delayed, job.run_at, job.id)
    end
    call('ZADD', keys.later, job.run_at + 1, 'p' .. job.id)
    remind(job.run_at)
end

-- Makes a job pending again. Without a delay it keeps its ready time, and so its place in its group.
local function give_back(job, delay)
    take_out(job)
    job.state, job.worker, job.token, job.is_pinned = PENDING, '', 0, 0
    if delay then
        job.run_at = now + delay
    end
    if options.mode == TRANSPORT and delay and delay > 0 then
        park(job)
    end
    wake_callers(job)
    write_run(job)
    if job.holds == 0 then
        rest(job)
    end
end

local function ask_for_pause(job, kind, delay)
    local till = now + (delay or 0)
    if till > now and (kind == 'queue' or kind == 'group' and job.group) then
        extend_pause(kind == 'queue' and '' or job.group, string.format('job %.0f asked for it', job.number), till)
    end
end

-- For each claim: the claim, outcome, delay or "", error, its cause, result, "group" or "queue" to pause it.
local VALUES = 7

local function settle_one(job, args, at)
    local _, outcome, delay, error, cause, result, asked_pause = unpack(args, at, at + VALUES - 1)
    delay = tonumber(delay)
    if outcome == 'ack' then
        finish(job, result ~= '' and result or nil)
        return
    elseif outcome == 'release' then
        job.attempts, job.releases = job.attempts - 1, job.releases + 1
        give_back(job, delay)
    else
        note_failure(job, error, cause)
        if outcome == 'fail' then
            bury(job, FAILED)
        elseif job.max_attempts > 0 and job.attempts >= job.max_attempts then
            bury(job, EXHAUSTED)
        else
            give_back(job, delay)
        end
    end
    ask_for_pause(job, asked_pause, delay)
end

-- Refuses everything if a transaction has settled one of the jobs (X2), or if one must be valid and is not (X3).
local function check_claims(claims, is_strict)
    local tokens = {}
    for _, claim in ipairs(claims) do
        local job = find_claimed(claim)
        if job and job.is_pinned == 1 then
            error({err = string.format('LOCKED a transaction has settled job %.0f', job.number)})
        elseif is_strict and (not job or tokens[claim]) then
            return false
        end
        tokens[claim] = true
    end
    return true
end

-- "1" if all claims must be valid; then VALUES for each claim. Returns for each whether it was valid, or nothing if
-- refused.
function functions.settle(key, args)
    if not open(key[1]) then
        return {}
    end
    local claims, valid = {}, {}
    for at = 2, #args, VALUES do
        claims[#claims + 1] = args[at]
    end
    if (#claims > 1 or args[1] == '1') and not check_claims(claims, args[1] == '1') then
        return {}
    end
    for number, claim in ipairs(claims) do
        local job = find_claimed(claim)
        if job and job.is_pinned == 1 then
            return {err = string.format('LOCKED a transaction has settled job %.0f', job.number)}
        end
        valid[number] = job and 1 or 0
        if job then
            settle_one(job, args, 2 + (number - 1) * VALUES)
        end
    end
    wake_workers()
    close()
    return valid
end

-- Claims in one text. Ends them as done, without results. Most jobs have nothing more than their records, and only have
-- to be deleted. Returns "1" or "0" for each claim in one text.
function functions.ack(key, args)
    local claims = args[1]
    local size = #claims
    if not open(key[1]) then
        return ('0'):rep(size / CLAIM_SIZE)
    end
    local ids, valid, gone, seen = {nil}, {nil}, {nil}, size > CLAIM_SIZE and {}
    local others, places
    for at = 1, size, CLAIM_SIZE do
        ids[#ids + 1] = claims:sub(at, at + 6)
    end
    local records = get_many(keys.runs, ids)
    for number = 1, #ids do
        local id, record, token_at = ids[number], records[number], number * CLAIM_SIZE - 6
        valid[number] = '0'
        if record then
            local token, deadline, flags, group_size = parse('>i8i8I5I4', record)
            if flags == CLAIMED and deadline >= now and token == parse('>I7', claims, token_at)
                    and not (seen and seen[id]) then
                valid[number] = '1'
                gone[#gone + 1] = id
                if seen then
                    seen[id] = true
                end
                if group_size > 0 then
                    local group = read_group(record:sub(RUN_SIZE + 1, RUN_SIZE + group_size))
                    group.running, group.live = group.running - 1, group.live - 1
                end
            else
                others, places = others or {}, places or {}
                others[#others + 1] = claims:sub(token_at - 7, token_at + 6)
                places[#places + 1] = number
            end
        end
    end
    if others then
        check_claims(others, false)
    end
    if gone[1] then
        call('ZREM', keys.running, unpack(gone))
        erase(gone, false)
        if groups then
            for _, group in pairs(groups) do
                fill(group)
            end
        end
    end
    for at, claim in ipairs(others or {}) do
        local job = find_claimed(claim)
        if job then
            valid[places[at]] = '1'
            finish(job, nil)
        end
    end
    close()
    return table.concat(valid)
end

-- worker, "1" if all jobs must be its own, ids. Returns how many were valid, or -1 if refused.
function functions.ack_ids(key, args)
    if not open(key[1]) then
        return args[2] == '1' and -1 or 0
    end
    local claims, seen = {}, {}
    for at = 3, #args do
        local job = not seen[args[at]] and read(args[at])
        seen[args[at]] = true
        if job and job.state == PROCESSING and job.holds == 1 and job.deadline >= now and job.worker == args[1] then
            claims[#claims + 1] = pack(CLAIM_RECORD, job.number, job.token)
        end
    end
    if args[2] == '1' and #claims < #args - 2 then
        return -1
    end
    check_claims(claims, false)
    for _, claim in ipairs(claims) do
        finish(find_claimed(claim), nil)
    end
    close()
    return #claims
end

local function renew(job, deadline, progress)
    job.deadline = deadline
    call('ZADD', keys.running, deadline, job.id)
    remind(deadline + 1)
    if progress ~= '' then
        note(job, 'p', progress)
        wake_callers(job)
    end
    write_run(job)
end

-- For each claim: the claim, its visibility, progress or "". Returns the new deadlines, or 0 for each that is lost.
function functions.heartbeat(key, args)
    local deadlines = {}
    open(key[1])
    for at = 1, #args, 3 do
        local job = read(args[at]:sub(1, 7))
        local deadline = 0
        if job and job.state == PROCESSING and job.holds == 1 and job.token == parse('>I7', args[at], 8) then
            if job.is_pinned == 1 then
                -- Another transaction decides about it, so it is neither renewed nor lost.
                deadline = job.deadline
            elseif job.deadline >= now then
                deadline = now + args[at + 1]
                renew(job, deadline, args[at + 2])
            end
        end
        deadlines[#deadlines + 1] = deadline
    end
    close()
    return deadlines
end
