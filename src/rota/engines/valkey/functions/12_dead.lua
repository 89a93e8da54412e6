-- Jobs that have ended (Q12, D3).

-- One round. Returns how many jobs expired, and 1 if more is left.
function functions.sweep(key, args)
    if not open(key[1]) then
        return {0, 0}
    end
    local more, buried = catch_up(), 0
    local ids = more == 0 and call('ZRANGE', keys.expired, 0, CLEANED - 1) or {}
    for _, id in ipairs(ids) do
        local job = read(id)
        if job.is_pinned == 0 then
            bury(job, EXPIRED)
            buried = buried + 1
        end
    end
    local is_full = more == 1 or buried == CLEANED
    local members = is_full and {} or call('ZRANGEBYSCORE', keys.kept, '-inf', now, 'LIMIT', 0, CLEANED)
    call_many('ZREM', keys.kept, members)
    for _, member in ipairs(members) do
        local kind, name = member:sub(1, 1), member:sub(2)
        if kind == 'j' then
            local job = read(name)
            if not is_needed(job) then
                forget(job)
            end
        elseif kind == 'g' then
            local full = tonumber(call('HGET', keys.starts, name))
            if full and full + MAX_LATENESS <= now then
                call('HDEL', keys.starts, name)
            end
        elseif #(call('HGET', keys.keys, name) or '') == KEY_SIZE and not key_holder(name) then
            call('HDEL', keys.keys, name)
        end
    end
    close()
    return {buried, (is_full or #members == CLEANED) and 1 or 0}
end

-- Returns what a redrive at the old place would do: the group, whether it is paused, the key, whether another job
-- has it.
local function foresee(job)
    local holder = job.key and key_holder(job.key)
    return {
        job.number, job.number, job.group or '', job.group and call('HEXISTS', keys.paused, job.group) or 0,
        job.key or '', (holder and holder ~= job.id) and 1 or 0,
    }
end

local function read_dead(id)
    local job = read(id)
    return job and job.state >= FAILED and job or nil
end

function functions.foresee(key, args)
    local rows = {}
    if open(key[1]) then
        catch_up()
        for at = 1, #args do
            local job = read_dead(args[at])
            rows[#rows + 1] = job and foresee(job)
        end
        close()
    end
    return rows
end

local function revive(job, is_tail, run_at)
    local row = foresee(job)
    local payload, progress = job.record:sub(job.payload_at), nil
    call('ZREM', keys.dead, job.id)
    call('ZREM', keys.causes, cause_of(job, call('HGET', keys.notes, job.id .. 'c')))
    call('ZREM', keys.kept, 'j' .. job.id)
    call('HDEL', keys.notes, job.id .. 'p')
    if is_tail then
        local notes = {}
        for at, letter in ipairs({'e', 'c', 'f'}) do
            notes[letter] = call('HGET', keys.notes, job.id .. letter)
        end
        erase({job.id}, true)
        job.number = draw(1)
        job.id = to_id(job.number)
        for letter, text in pairs(notes) do
            if text then
                note(job, letter, text)
            end
        end
        add_to_order(job.id)
    end
    if row[6] == 1 then
        job.key = nil
    end
    take_key(job)
    job.payload, job.expires_at, job.first_run_at, job.run_at, job.attempts, job.state, job.deadline =
        payload, 0, run_at, run_at, 0, PENDING, 0
    if job.group then
        arrive(job)
    end
    job.has_run = 1
    write_record(job)
    write_run(job)
    rest(job)
    count_revival(job)
    row[1] = job.number
    return row
end

-- An id, an instant. Notes when a dead job is to become ready.
function functions.plan(key, args)
    local job = open(key[1]) and read_dead(args[1])
    if job then
        job.run_at = tonumber(args[2])
        write_run(job)
    end
end

-- "1" for new ids at the end; then ids, each with the instant at which it becomes ready, or "". The lowest id comes
-- first.
function functions.redrive(key, args)
    local rows = {}
    if open(key[1]) then
        catch_up()
        for at = 2, #args, 2 do
            -- Raises an error before anything is changed.
            local job = read_dead(args[at])
            key_holder(job and job.key or '')
        end
        for at = 2, #args, 2 do
            local job = read_dead(args[at])
            rows[#rows + 1] = job and revive(job, args[1] == '1', tonumber(args[at + 1]) or now)
        end
        wake_workers()
        close()
    end
    return rows
end
