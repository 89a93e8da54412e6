-- The ready set: the jobs that can be claimed now, in claim order.
--
-- The score is the negated priority. Redis orders equal scores by member, and a member (an "entry") is the big-endian
-- triple (time, sequence, job ID). The sequence breaks ties: it is the job's ID, or its group's last lease token.

local ENTRY = '>I8I7I7'

function ready.entry(time, sequence, id)
    return struct.pack(ENTRY, math.max(time, 0), sequence, id)
end

function ready.ref_of(entry)
    return entry:sub(-7)
end

function ready.add(queue, priority, entry)
    db.write('ZADD', queue.keys.ready, -priority, entry)
end

function ready.remove(queue, entry)
    db.write('ZREM', queue.keys.ready, entry)
end

local function is_older(entry, other)
    local time, sequence = struct.unpack(ENTRY, entry)
    local other_time, other_sequence = struct.unpack(ENTRY, other)
    if time ~= other_time then
        return time < other_time
    end
    return sequence < other_sequence
end

-- Returns whether one entry is claimed before another.
function ready.precedes(queue, entry, priority, other, other_priority)
    if priority ~= other_priority and not queue.config.transport then
        return priority > other_priority
    end
    return is_older(entry, other)
end

-- In a transport, priority only filters, so the entries of all priority levels are merged by age.
local function merge_priorities(key, count, max_score)
    local function next_score(min_score)
        return db.call('ZRANGEBYSCORE', key, min_score, max_score, 'WITHSCORES', 'LIMIT', 0, 1)[2]
    end
    local entries, score = {}, next_score('-inf')
    while score do
        util.extend(entries, db.call('ZRANGEBYSCORE', key, score, score, 'LIMIT', 0, count))
        score = next_score('(' .. score)
    end
    table.sort(entries, is_older)
    return util.truncate(entries, count)
end

-- Returns the first "count" entries without removing them.
function ready.first(queue, count, min_priority)
    local max_score = min_priority and -min_priority or '+inf'
    if queue.config.transport then
        return merge_priorities(queue.keys.ready, count, max_score)
    end
    return db.call('ZRANGEBYSCORE', queue.keys.ready, '-inf', max_score, 'LIMIT', 0, count)
end
