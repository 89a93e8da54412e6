-- Channels: `store.notify` and `store.listen`.
--
-- Any role that can connect may LISTEN and NOTIFY, so payloads travel through a table, whose privileges decide who reads
-- and sends them. NOTIFY only tells listeners to look, and forging it achieves nothing.
--
-- A listener cannot remember its position as a row ID, because a lower ID may commit later. It remembers the snapshot
-- of its last read instead, and next reads the rows of the transactions that had not committed in that snapshot. Each
-- row is new to exactly one read.

-- Returns the current snapshot, followed by the payloads committed since p_snapshot, or by none if that is NULL.
CREATE OR REPLACE FUNCTION read_notifications(p_channel text, p_snapshot pg_snapshot) RETURNS SETOF text
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN NEXT pg_current_snapshot();
    -- A single range from the snapshot's xmin would grow for as long as any transaction stays open.
    RETURN QUERY SELECT payload FROM (
        SELECT * FROM notifications WHERE channel = p_channel AND xid >= pg_snapshot_xmax(p_snapshot)
        UNION ALL
        -- With `xid = ANY (...)`, a plan that was made for a nearly empty table would filter the whole channel.
        SELECT sent.* FROM pg_snapshot_xip(p_snapshot) AS open_xid,
            LATERAL (SELECT * FROM notifications WHERE channel = p_channel AND xid = open_xid OFFSET 0) sent
        OFFSET 0) unread
    WHERE sent_at > statement_timestamp() - interval '1 minute' ORDER BY sent_at, id;
END $$;

-- Deletes the rows that are too old for read_notifications. It is SECURITY DEFINER for roles that may only send or only
-- listen, so it must not call our other functions or fire a trigger: see "Privileges" in the README.
CREATE OR REPLACE FUNCTION prune_notifications() RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS $$
BEGIN
    DELETE FROM notifications WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM notifications WHERE sent_at <= statement_timestamp() - interval '1 minute'
        FOR UPDATE SKIP LOCKED));
END $$;
