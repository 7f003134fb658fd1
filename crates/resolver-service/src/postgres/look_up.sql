-- Other nodes for a batch of look-ups: mesh, client, a random place among node ids, how many.
--
-- Of a large mesh, some that follow one another from that place on, and a choice of these: the work
-- does not grow with the mesh. Node ids are keys, and as good as random.
SELECT q.number, encode(chosen.node, 'hex'), chosen.addresses
FROM unnest($1::bytea[], $2::bytea[], $3::bytea[], $4::bigint[]) WITH ORDINALITY
    AS q (mesh, client, place, most, number)
CROSS JOIN LATERAL (
    SELECT near.node, near.addresses FROM (
        (SELECT r.node, r.addresses FROM peerchannel.registration r
         WHERE r.mesh = q.mesh AND r.node >= q.place AND r.node <> q.client AND r.expires > now()
         ORDER BY r.node LIMIT 32)
        UNION ALL
        (SELECT r.node, r.addresses FROM peerchannel.registration r
         WHERE r.mesh = q.mesh AND r.node < q.place AND r.node <> q.client AND r.expires > now()
         ORDER BY r.node LIMIT 32)
        LIMIT 32
    ) near ORDER BY random() LIMIT q.most
) chosen
