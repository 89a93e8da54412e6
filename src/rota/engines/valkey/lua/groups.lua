-- Groups: round-robin scheduling, ordering and per-group concurrency.
--
-- Only a group's next job, its head, can be in the ready set. The others wait in the "backlog" sorted set, whose
-- members are the group's name followed by a sort key. A group has these fields:
--
--   size      number of live jobs
--   running   number of jobs that hold a slot
--   waiting   number of jobs in the backlog
--   priority  priority of the first job, which all messages of a transport inherit
--   head      summary of the next job, or false
--   entry     the head's entry in the ready set, or false while a pause, delay or rate limit holds it back
--   history   {priority, time, token} of the last claim at each priority, newest first
--   holder    ID of a workflow that must be the next head although it waits in the backlog, or nil

-- A summary has what is needed to schedule a job without loading it: ID, priority, run_at and enqueued_at.
local SUMMARY, SUMMARY_SIZE = '>I7ii8i8', 27
local MAX_PRIORITY = 2 ^ 31 - 1
-- Bounds the history of applications that use timestamps as priorities.
local MAX_HISTORY = 32

local function encode_summary(job)
    return struct.pack(SUMMARY, job.id, job.priority, job.run_at, job.enqueued_at)
end

local function decode_summary(encoded)
    local id, priority, run_at, enqueued_at = struct.unpack(SUMMARY, encoded)
    return {id = id, priority = priority, run_at = run_at, enqueued_at = enqueued_at}
end

-- Returns a group, which is empty if it does not exist. Changes are saved at the end of the call.
function groups.load(queue, name)
    if queue.groups[name] then
        return queue.groups[name]
    end
    local record = db.call('HGET', queue.keys.groups, name)
    local group = {name = name, record = record, size = 0, running = 0, waiting = 0, priority = 0, head = false,
        entry = false, history = {}}
    if record then
        group.size, group.running, group.waiting, group.priority, group.head, group.entry, group.history,
            group.holder = cmsgpack.unpack(record)
        group.head = group.head and decode_summary(group.head)
    end
    queue.groups[name] = group
    return group
end

function groups.save_all(queue)
    for name, group in pairs(queue.groups) do
        local record = group.size > 0 and cmsgpack.pack(group.size, group.running, group.waiting, group.priority,
            group.head and encode_summary(group.head), group.entry, group.history, group.holder)
        if record and record ~= group.record then
            db.write('HSET', queue.keys.groups, name, record)
            if not group.record then
                db.write('ZADD', queue.keys.group_names, '0', name)
            end
        elseif group.record and not record then
            db.write('HDEL', queue.keys.groups, name)
            db.write('ZREM', queue.keys.group_names, name)
        end
        group.record = record
    end
end

-- Counts a job that has become live.
function groups.register(queue, job)
    local group = groups.load(queue, job.group)
    if group.size == 0 then
        -- An empty group has no history, even if its last job finished earlier in this call.
        group.priority, group.history = job.priority, {}
    end
    group.size = group.size + 1
    if queue.config.transport then
        job.priority = group.priority
    end
end

-- A delayed job is not in its group's backlog, so listing the group needs another index. The job stays in it for as
-- long as it is live. Indexing all grouped jobs would be simpler, but would slow down transports.
function groups.record_delay(queue, job)
    db.write('ZADD', queue.keys.group_delays, '0', job.group .. '\0' .. job.ref)
end

-- Undoes register() and record_delay().
function groups.unregister(queue, job)
    local group = groups.load(queue, job.group)
    group.size = group.size - 1
    db.write('ZREM', queue.keys.group_delays, job.group .. '\0' .. job.ref)
    groups.advance(queue, group)
end

function groups.has_free_slot(queue, group)
    return group.running < limits.group_max_running(queue, group)
end

-- Round robin

-- Returns the time and token of the group's last claim at a priority, or nothing.
function groups.last_claim(queue, group, priority)
    for _, claim in ipairs(group.history) do
        if claim[1] == priority or queue.config.transport then
            return claim[2], claim[3]
        end
    end
end

function groups.record_claim(group, priority, token)
    local history = {{priority, now, token}}
    for _, claim in ipairs(group.history) do
        if claim[1] ~= priority and #history < MAX_HISTORY then
            history[#history + 1] = claim
        end
    end
    group.history = history
end

-- A head never sorts before its group's last claim, so each claim sends the group to the back of the queue.
local function head_entry(queue, group)
    local head = group.head
    local claimed_at, token = groups.last_claim(queue, group, head.priority)
    if queue.config.transport then
        -- Groups that were never claimed go first.
        return ready.entry(token and 1 or 0, token or head.id, head.id)
    end
    local ready_at = math.max(head.run_at, head.enqueued_at)
    if token and (claimed_at > ready_at or claimed_at == ready_at and token > head.id) then
        return ready.entry(claimed_at, token, head.id)
    end
    return ready.entry(ready_at, head.id, head.id)
end

-- The head

-- Adds the head to the ready set, unless a pause, its delay or the group's rate limit holds it back.
function groups.offer_head(queue, group)
    local head = group.head
    if not head or group.entry or pauses.is_paused(queue, group.name) then
        return
    end
    if head.run_at > now then
        timers.add(queue, head.run_at, 'head', group.name)
        return
    end
    local starts_at = limits.next_group_start(queue, group)
    if starts_at then
        db.write('ZADD', queue.keys.throttled, starts_at, group.name)
        timers.run_by(queue, starts_at)
        return
    end
    if queue.config.ordered and queue.next_timer_at <= now then
        -- If the clock goes back, the head may be claimed before its overdue timer runs.
        db.write('ZREM', queue.keys.delayed, util.to_ref(head.id))
    end
    group.entry = head_entry(queue, group)
    ready.add(queue, head.priority, group.entry)
end

function groups.withdraw_head(queue, group)
    if group.entry then
        ready.remove(queue, group.entry)
        group.entry = false
    end
end

-- The backlog

-- Ordered groups sort by ID. Others sort by priority, then ready time, then ID. precedes() must agree.
local function backlog_member(queue, group, job)
    local rank = queue.config.ordered and ''
        or struct.pack('>I4I8', MAX_PRIORITY - job.priority, math.max(job.run_at, 0))
    return group.name .. '\0' .. rank .. encode_summary(job)
end

local function precedes(queue, job, other)
    if not queue.config.ordered then
        if job.priority ~= other.priority then
            return job.priority > other.priority
        elseif job.run_at ~= other.run_at then
            return job.run_at < other.run_at
        end
    end
    return job.id < other.id
end

-- Returns whether a job is a started workflow, which goes before the lower IDs of its ordered group.
local function holds_group(queue, job)
    return queue.config.ordered and checkpoints.holds_group(queue, job)
end

local function push_backlog(queue, group, job)
    db.write('ZADD', queue.keys.backlog, '0', backlog_member(queue, group, job))
    group.waiting = group.waiting + 1
end

-- Returns the summary of the group's first job in the backlog and its member, or nothing.
function groups.peek_backlog(queue, group)
    local holder = group.holder and jobs.find(queue, group.holder)
    if holder then
        return decode_summary(encode_summary(holder)), backlog_member(queue, group, holder)
    end
    -- A dry run removes nothing, so it has to skip the members that it has popped.
    local after = context.is_dry_run and group.last_popped or group.name .. '\0'
    local member = db.call('ZRANGEBYLEX', queue.keys.backlog, '(' .. after, '(' .. group.name .. '\1', 'LIMIT', 0, 1)[1]
    if member then
        return decode_summary(member:sub(-SUMMARY_SIZE)), member
    end
end

function groups.count_queued(group)
    return group.waiting + (group.head and 1 or 0)
end

-- Returns the next HSCAN cursor, and {name, count_queued()} for a page of groups. Loading each would be far slower.
function groups.scan_queued(queue, cursor)
    groups.save_all(queue)
    local next_cursor, items = unpack(db.call('HSCAN', queue.keys.groups, cursor, 'COUNT', CHUNK_SIZE))
    local counts = {}
    for i = 1, #items, 2 do
        local _, _, waiting, _, head = cmsgpack.unpack(items[i + 1])
        counts[#counts + 1] = {items[i], groups.count_queued({waiting = waiting, head = head})}
    end
    return next_cursor, counts
end

-- Returns the summaries of the head and of up to "limit" jobs behind it.
function groups.first_queued(queue, group, limit)
    local members = db.call(
        'ZRANGEBYLEX', queue.keys.backlog, '(' .. group.name .. '\0', '(' .. group.name .. '\1', 'LIMIT', 0, limit)
    local backlog = util.map(members, function(member) return decode_summary(member:sub(-SUMMARY_SIZE)) end)
    return util.extend({group.head or nil}, backlog)
end

-- Returns the IDs of all live jobs of a group, or false if some are in neither of its indexes, as running ones may be.
function groups.list_ids(queue, group)
    local low, high = '(' .. group.name .. '\0', '(' .. group.name .. '\1'
    local delayed = db.call('ZRANGEBYLEX', queue.keys.group_delays, low, high)
    if groups.count_queued(group) + #delayed < group.size then
        return false
    end
    local ids, is_queued = {}, {}
    for position, job in ipairs(groups.first_queued(queue, group, group.waiting)) do
        ids[position], is_queued[job.id] = job.id, true
    end
    for _, member in ipairs(delayed) do
        local id = util.to_id(member:sub(#group.name + 2))
        if not is_queued[id] then
            ids[#ids + 1] = id
        end
    end
    return #ids == group.size and ids
end

function groups.demote_head(queue, group)
    if group.head then
        groups.withdraw_head(queue, group)
        if queue.config.ordered and holds_group(queue, jobs.find(queue, group.head.id)) then
            group.holder = group.head.id
        end
        push_backlog(queue, group, group.head)
        group.head = false
    end
end

-- Promotes the first job of the backlog if the group has no head and may run another job.
function groups.advance(queue, group)
    if not group.head and group.waiting > 0 and groups.has_free_slot(queue, group) then
        local head, member = groups.peek_backlog(queue, group)
        db.write('ZREM', queue.keys.backlog, member)
        group.head, group.waiting, group.last_popped = head, group.waiting - 1, context.is_dry_run and member
        group.holder = nil
        groups.offer_head(queue, group)
    end
end

-- Adds a job as the head or to the backlog. Call advance() afterwards.
function groups.add(queue, group, job)
    local is_holder, is_next = holds_group(queue, job), nil
    if group.head then
        is_next = is_holder or precedes(queue, job, group.head)
            and not (queue.config.ordered and holds_group(queue, jobs.find(queue, group.head.id)))
    else
        is_next = (is_holder or group.waiting == 0) and groups.has_free_slot(queue, group)
    end
    if is_next then
        groups.demote_head(queue, group)
        group.head = {id = job.id, priority = job.priority, run_at = job.run_at, enqueued_at = job.enqueued_at}
        groups.offer_head(queue, group)
    else
        group.holder = is_holder and job.id or group.holder
        push_backlog(queue, group, job)
    end
end

-- Removes a job if it is the head or in the backlog. Call advance() afterwards.
function groups.remove(queue, group, job)
    if group.head and group.head.id == job.id then
        groups.withdraw_head(queue, group)
        group.head = false
    else
        group.waiting = group.waiting - db.call('ZREM', queue.keys.backlog, backlog_member(queue, group, job))
        group.holder = group.holder ~= job.id and group.holder or nil
    end
end

-- Returns whether a replacement in a job's place would overtake a later job of its ordered group.
function groups.is_followed(queue, job)
    local group = groups.load(queue, job.group)
    local function is_later(other)
        return other.id > job.id and enqueue.is_waiting(other) and not holds_group(queue, other)
    end
    -- A locked job is in neither the backlog nor the head. If the job itself is locked, a later one may be the head.
    for _, other in ipairs(group.running > 0 and locks.list_jobs(queue, group.name) or {}) do
        if is_later(other) then
            return true
        end
    end
    if group.head and is_later(jobs.find(queue, group.head.id)) then
        return true
    end
    local member = backlog_member(queue, group, job)
    repeat
        member = db.call('ZRANGEBYLEX', queue.keys.backlog, '(' .. member, '(' .. group.name .. '\1', 'LIMIT', 0, 1)[1]
    until not member or is_later(jobs.find(queue, decode_summary(member:sub(-SUMMARY_SIZE)).id))
    return member ~= nil
end

-- Chooses and positions the head again, after the options or the group's history have changed.
function groups.refresh(queue, group)
    groups.demote_head(queue, group)
    groups.advance(queue, group)
end
