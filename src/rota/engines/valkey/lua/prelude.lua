-- Declarations shared by all files. README.md in the parent directory explains the data layout.
--
-- Server-side Lua has no require(), so functions.py concatenates the files, giving each its own scope. A file adds its
-- public functions to the module table of the same name, and the entry points that Python calls to "api".
--
-- Two pitfalls: ".." and cjson.encode round numbers to 14 digits, while IDs and timestamps have 16 (use
-- util.format_int), and "<" compares strings by the server's locale (compare numbers instead).

local api = {}
local batches, cancellation, checkpoints, db, enqueue, groups, jobs, lifecycle = {}, {}, {}, {}, {}, {}, {}, {}
local limits, locks, monitoring, pauses, queries, queues = {}, {}, {}, {}, {}, {}
local ready, schedules, settle, timers, unique, util = {}, {}, {}, {}, {}, {}

-- The current time. All timestamps and durations are in microseconds.
local now
-- The rest of the current call's state. See dispatch.lua.
local context
local dispatch, idle_seconds

local NEVER = 2 ^ 62
-- Mirrors rota.model.rules.
local DEFAULT_ATTEMPTS, UNSET_ATTEMPTS = 3, 1 - 2 ^ 31

-- A call blocks the whole server, so long operations work in chunks of this many jobs.
local SCAN_LIMIT = 1000
local CHUNK_SIZE = 500
-- Copying values is what takes the time with large jobs, so a call also stops at this size. Mirrors rota.model.rules.
local PAGE_BYTES = 2 * 1024 * 1024
-- Freeing values takes time too, but much less.
local MAX_FREED_BYTES = 16 * PAGE_BYTES

-- Job states, mirrored in records.py. PARKED is a transport message that was nacked with a delay: it is reported as
-- pending, but blocks its group like a running job. The last three are dead letters.
local PENDING, PROCESSING, PARKED, DONE, FAILED, EXHAUSTED, EXPIRED = 0, 1, 2, 3, 4, 5, 6
local DEAD_REASONS = {[FAILED] = 'failed', [EXHAUSTED] = 'max attempts exceeded', [EXPIRED] = 'expired'}
