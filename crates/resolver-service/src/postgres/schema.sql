-- What a shared directory keeps, and how it judges: format 1.
--
-- Run by the first instance that finds no schema `peerchannel`, as one transaction; its role must be
-- allowed to create schemas. To empty a directory, drop the schema: the instances make it anew, and
-- the clients register again.
--
-- The rules are those of src/registry.rs, where they are explained; tests/directory/shared.rs compares the
-- two. They are here so that a batch is one message to the database: no lock is ever held while
-- it waits for an instance, which may have died meanwhile.

CREATE SCHEMA peerchannel;

-- One row, which every change locks first: so changes of different instances follow one another
-- and no quota is exceeded by two at once. Instances send what gathers meanwhile as one batch.
CREATE TABLE peerchannel.directory (
    format integer NOT NULL,
    registrations bigint NOT NULL,
    meshes bigint NOT NULL
);
INSERT INTO peerchannel.directory VALUES (1, 0, 0);

-- How many registrations each mesh has; those that have none are not here.
CREATE TABLE peerchannel.mesh (
    mesh bytea PRIMARY KEY,
    registrations bigint NOT NULL
);

CREATE TABLE peerchannel.registration (
    mesh bytea NOT NULL,
    node bytea NOT NULL,
    -- Its name, which the client tells with each refresh.
    registration bytea NOT NULL,
    -- As 192.0.2.7:4000,[2001:db8::7]:4000
    addresses text NOT NULL,
    -- By the clock of the database, so that the clocks of the instances do not matter.
    expires timestamptz NOT NULL,
    PRIMARY KEY (mesh, node)
);
-- By hash, so that no plan walks through all meshes in the order of their nodes.
CREATE INDEX registration_of_node ON peerchannel.registration USING hash (node);
CREATE INDEX registration_by_expiry ON peerchannel.registration (expires);

-- Notes that a mesh had `before` registrations and has `after`; returns by how many the meshes
-- became more.
CREATE FUNCTION peerchannel.recount(of_mesh bytea, before bigint, after bigint) RETURNS integer
LANGUAGE plpgsql AS $$
BEGIN
    IF after = before THEN
        RETURN 0;
    ELSIF before = 0 THEN
        INSERT INTO peerchannel.mesh VALUES (of_mesh, after);
        RETURN 1;
    ELSIF after = 0 THEN
        DELETE FROM peerchannel.mesh m WHERE m.mesh = of_mesh;
        RETURN -1;
    END IF;
    UPDATE peerchannel.mesh m SET registrations = after WHERE m.mesh = of_mesh;
    RETURN 0;
END $$;

-- Carries out a batch of requests, each by its place in the arrays. `verbs` are register, update,
-- refresh and unregister; `known` is the registration that the client names, `fresh` what a new one
-- would be called. Returns for each request the registration that is there now, or none, and whose
-- quota stands against it: client, mesh or directory.
CREATE FUNCTION peerchannel.change(
    meshes bytea[], nodes bytea[], verbs text[], known bytea[], fresh bytea[], addresses text[],
    lifetime_ms bigint, client_max bigint, mesh_max bigint, directory_max bigint
) RETURNS TABLE (number bigint, granted bytea, quota text)
LANGUAGE plpgsql AS $$
DECLARE
    moment timestamptz;
    ends timestamptz;
    asked record;
    this_mesh bytea;
    mesh_before bigint := 0;
    mesh_now bigint := 0;
    all_before bigint;
    all_now bigint;
    more_meshes bigint := 0;
BEGIN
    SELECT d.registrations INTO STRICT all_before FROM peerchannel.directory d FOR UPDATE;
    all_now := all_before;
    moment := clock_timestamp();
    ends := moment + lifetime_ms * interval '1 millisecond';
    -- In any order of meshes, since what is in one batch was asked at the same time.
    FOR asked IN
        SELECT * FROM unnest(meshes, nodes, verbs, known, fresh, addresses) WITH ORDINALITY
            AS q (mesh, node, verb, known, fresh, addresses, number)
        ORDER BY q.mesh, q.number
    LOOP
        IF asked.mesh IS DISTINCT FROM this_mesh THEN
            more_meshes := more_meshes + peerchannel.recount(this_mesh, mesh_before, mesh_now);
            this_mesh := asked.mesh;
            mesh_before := coalesce(
                (SELECT m.registrations FROM peerchannel.mesh m WHERE m.mesh = this_mesh), 0);
            mesh_now := mesh_before;
        END IF;
        number := asked.number;
        granted := NULL;
        quota := NULL;
        IF asked.verb = 'refresh' THEN
            UPDATE peerchannel.registration r SET expires = ends
                WHERE r.mesh = asked.mesh AND r.node = asked.node
                    AND r.registration = asked.known AND r.expires > moment
                RETURNING r.registration INTO granted;
        ELSIF asked.verb = 'unregister' THEN
            DELETE FROM peerchannel.registration r
                WHERE r.mesh = asked.mesh AND r.node = asked.node
                    AND r.registration = asked.known AND r.expires > moment;
            IF FOUND THEN
                mesh_now := mesh_now - 1;
                all_now := all_now - 1;
            END IF;
        ELSE
            -- An update keeps the name, if it is a live one; a registration has a new name.
            UPDATE peerchannel.registration r
                SET registration = CASE WHEN r.registration = asked.known AND r.expires > moment
                        THEN r.registration ELSE asked.fresh END,
                    addresses = asked.addresses, expires = ends
                WHERE r.mesh = asked.mesh AND r.node = asked.node
                RETURNING r.registration INTO granted;
            IF NOT FOUND THEN
                quota := CASE
                    WHEN (SELECT count(*) FROM peerchannel.registration r WHERE r.node = asked.node)
                        >= client_max THEN 'client'
                    WHEN mesh_now >= mesh_max THEN 'mesh'
                    WHEN all_now >= directory_max THEN 'directory'
                END;
                IF quota IS NULL THEN
                    granted := asked.fresh;
                    INSERT INTO peerchannel.registration
                        VALUES (asked.mesh, asked.node, granted, asked.addresses, ends);
                    mesh_now := mesh_now + 1;
                    all_now := all_now + 1;
                END IF;
            END IF;
        END IF;
        RETURN NEXT;
    END LOOP;
    more_meshes := more_meshes + peerchannel.recount(this_mesh, mesh_before, mesh_now);
    IF all_now <> all_before OR more_meshes <> 0 THEN
        UPDATE peerchannel.directory d SET registrations = all_now, meshes = d.meshes + more_meshes;
    END IF;
END $$;

-- Removes at most `at_most` registrations whose lease is over. Returns how many, and what is left.
CREATE FUNCTION peerchannel.expire(
    at_most integer, OUT expired bigint, OUT registrations bigint, OUT meshes bigint
) LANGUAGE plpgsql AS $$
DECLARE
    moment timestamptz := clock_timestamp();
    of_mesh record;
    more_meshes bigint := 0;
BEGIN
    expired := 0;
    -- Mostly there is nothing, and nobody need wait.
    IF EXISTS (SELECT FROM peerchannel.registration r WHERE r.expires <= moment) THEN
        PERFORM FROM peerchannel.directory d FOR UPDATE;
        FOR of_mesh IN
            WITH past AS (
                SELECT r.mesh, r.node FROM peerchannel.registration r
                WHERE r.expires <= moment ORDER BY r.expires LIMIT at_most
            ), removed AS (
                DELETE FROM peerchannel.registration r USING past p
                WHERE r.mesh = p.mesh AND r.node = p.node RETURNING r.mesh
            )
            SELECT x.mesh, count(*) AS gone FROM removed x GROUP BY x.mesh
        LOOP
            expired := expired + of_mesh.gone;
            more_meshes := more_meshes + (
                SELECT peerchannel.recount(m.mesh, m.registrations, m.registrations - of_mesh.gone)
                FROM peerchannel.mesh m WHERE m.mesh = of_mesh.mesh);
        END LOOP;
        UPDATE peerchannel.directory d
            SET registrations = d.registrations - expired, meshes = d.meshes + more_meshes;
    END IF;
    SELECT d.registrations, d.meshes INTO registrations, meshes FROM peerchannel.directory d;
END $$;
