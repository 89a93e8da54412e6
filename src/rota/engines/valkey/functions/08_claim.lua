-- Claims (L1, Q3 to Q5).

-- Takes up to n entries out of the line. Returns them, each with its score, and the ids of their jobs.
local function take_first(n, floor)
    local is_plain = options.mode ~= TRANSPORT and not floor
    local entries = is_plain and call('ZPOPMIN', keys.line, n) or find_first(n, floor)
    local ids, size = {nil}, #entries
    for at = 1, size, 2 do
        ids[(at + 1) / 2] = entries[at]:sub(-7)
        if not is_plain then
            call('ZREM', keys.line, entries[at])
        end
    end
    last_taken = nil
    if size > 2 then
        local place, turn = parse('>I8I7', entries[size - 1])
        last_taken = {priority = -entries[size], place = place, turn = turn, is_outdated = false}
    end
    return entries, ids
end

-- Forgets what ends with the next claim of a job. Returns whether there is more than its records, and its last error.
local function prepare_again(job)
    if job.key and job.key_until == 0 then
        free_key(job)
    end
    if job.state == PROCESSING then
        call('SREM', keys.lapsed, job.id)
    end
    local last_error = job.has_more == 1 and call('HGET', keys.notes, job.id .. 'e') or ''
    return (job.has_extras or job.has_more == 1) and 1 or 0, last_error
end

-- Claims up to n jobs (at most 1,000) of one partition, and adds their runs, records and last errors to a list. Returns
-- how many there were, and whether more must be cleaned.
local function claim(worker, wanted, lasts, floor, found)
    local more = catch_up() + bury_exhausted() > 0
    local n = queue.is_paused == 1 and 0 or wanted
    if options.are_limits then
        n = count_room(n)
    end
    if more and (queue.exhausted > 0 or first_instant(keys.running) < now) then
        -- Q4: first, all jobs that were lost with their last attempt die.
        n = 0
    end
    -- Tables with room for one job, because growing takes longer than filling them.
    local runs, deadlines, taken, first_deadline = {nil, nil}, {nil, nil}, 0, NEVER
    while taken < n do
        local entries, ids = take_first(n - taken, floor)
        local count = #ids
        if count == 0 then
            break
        end
        local records, first_token, at = get_many(keys.jobs, ids), draw(count), 1
        while at <= count and not (last_taken and last_taken.is_outdated) do
            local id, record = ids[at], records[at]
            local run_at, priority, group_size, has_more, visibility = parse('>i8i4HI5i8', record, 9)
            -- Most jobs were never claimed before, and have no extras.
            local job = has_more > 0 and read_run(read_record(id, record), call('HGET', keys.runs, id))
            local is_too_late = job and is_expired(job)
            if more and is_too_late then
                -- The next rounds clean it. A million of them would hold up the server for seconds here.
                n = taken
                break
            end
            local name, group = '', nil
            if group_size > 0 then
                name = record:sub(JOB_SIZE + 1, JOB_SIZE + group_size)
                group = read_group(name)
                group.head, group.turn = 0, 0
            end
            if is_too_late then
                call('ZADD', keys.expired, job.state == PROCESSING and 1 or 0, id)
            elseif group and group.running >= options.per_group then
                -- The limit was lowered while this job stood in the line.
                run_at = job and job.run_at or run_at
                wait_behind(group, to_number(id), priority, run_at, math.max(run_at, parse('>i8', record)))
            else
                local attempts, releases, flags, last_error = 0, 0, CLAIMED, ''
                if job then
                    run_at, attempts, releases = job.run_at, job.attempts, job.releases
                    has_more, last_error = prepare_again(job)
                    flags = CLAIMED + has_more * 0x10000 + job.is_awaited * 0x100
                end
                local token, deadline = first_token + (at - 1) * keys.step, now + (lasts or visibility)
                -- RUN_RECORD
                local run = pack('>i8i8I5I4i8i8I4I4I4I4x', token, deadline, flags, group_size, now, run_at,
                    attempts + 1, releases, #record, #last_error) .. id .. name .. worker
                local size = 2 * taken
                runs[size + 1], runs[size + 2] = id, run
                deadlines[size + 1], deadlines[size + 2] = deadline, id
                local last = #found
                found[last + 1], found[last + 2] = run, record
                if last_error ~= '' then
                    found[last + 3] = last_error
                end
                taken = taken + 1
                if deadline < first_deadline then
                    first_deadline = deadline
                end
                if group then
                    group.running = group.running + 1
                    note_claim(group, priority, token)
                    if options.group_gap > 0 then
                        note_start_of_group(group)
                    end
                end
            end
            if group then
                fill(group)
            end
            at = at + 1
        end
        for left = at, count do
            call('ZADD', keys.line, entries[2 * left], entries[2 * left - 1])
        end
    end
    if taken > 0 then
        call('HSET', keys.runs, unpack(runs))
        call('ZADD', keys.running, unpack(deadlines))
        remind(first_deadline + 1)
        if options.are_limits then
            note_starts(taken)
        end
    end
    return taken, more
end

-- n, whether the caller will wait for more jobs, visibility and lowest priority or NONE; the worker
local REQUEST = '>HBi8i8'

-- REQUEST; then the prefixes of other partitions. Returns a text: "1" if more must be cleaned, or "0", and each job as
-- "claim" adds it. If the caller will wait, returns a list with this text and the next_due of each partition.
function functions.claim(key, args)
    local wanted, waits, lasts, floor, at = struct.unpack(REQUEST, args[1])
    local worker, found, outlooks, prefix = args[1]:sub(at), {'0', nil, nil}, nil, key[1]
    local time = nil
    lasts, floor = lasts ~= NONE and lasts, floor ~= NONE and floor
    for place = 2, #args + 1 do
        local taken, more = 0, false
        if open(prefix, time) then
            taken, more = claim(worker, wanted, lasts, floor, found)
        end
        wanted = wanted - taken
        if more or wanted == 0 then
            -- One call cleans one round (C8). The next one goes on with the other partitions.
            found[1], outlooks = more and '1' or '0', nil
            close()
            break
        end
        if waits == 1 then
            if queue.waited_until < now + WAITING then
                -- Twice as long, because each change is written to the disk.
                set('waited_until', now + 2 * WAITING)
            end
            outlooks = outlooks or {nil}
            outlooks[#outlooks + 1] = foresee_claims(now)
        end
        close()
        prefix, time = args[place], now
    end
    local text = table.concat(found)
    return outlooks and {text, unpack(outlooks)} or text
end
