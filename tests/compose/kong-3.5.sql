-- Turns the tables of tests/node/kong_database into those of Kong 3.5, and adds a route with an API key and a quota that is nearly used up.
DROP TABLE clustering_rpc_requests, clustering_sync_delta, clustering_sync_version;
ALTER TABLE clustering_data_planes DROP cert_details, DROP rpc_capabilities;
INSERT INTO schema_meta VALUES ('schema_meta', 'core', '021_340_to_350', '{000_base,021_340_to_350}', '{}');

\set workspace '''00000000-0000-4000-8000-000000000001'''
\set service '''00000000-0000-4000-8000-000000000002'''
\set route '''00000000-0000-4000-8000-000000000003'''
\set consumer '''00000000-0000-4000-8000-000000000004'''
INSERT INTO workspaces (id, name) VALUES (:workspace, 'default');
INSERT INTO services (id, ws_id, name, protocol, host, port, path) VALUES (:service, :workspace, 'demo', 'http', 'kong', 8100, '/status');
INSERT INTO routes (id, ws_id, name, service_id, protocols, paths, strip_path, preserve_host)
    VALUES (:route, :workspace, 'demo', :service, '{http,https}', '{/demo}', true, false);
INSERT INTO consumers (id, ws_id, username) VALUES (:consumer, :workspace, 'shop');
INSERT INTO keyauth_credentials (id, ws_id, consumer_id, key) VALUES (gen_random_uuid(), :workspace, :consumer, 'secret');

-- Kong stores all defaults of its version, and 3.5 has flat options for Redis.
INSERT INTO plugins (id, ws_id, name, route_id, config, enabled, protocols)
SELECT gen_random_uuid(), :workspace, name, :route, config::jsonb, true, '{grpc,grpcs,http,https}' FROM (VALUES
    ('key-auth', '{"key_names": ["apikey"], "anonymous": null, "hide_credentials": false, "key_in_header": true, "key_in_query": true,
        "key_in_body": false, "run_on_preflight": true}'),
    ('rate-limiting', '{"second": null, "minute": null, "hour": null, "day": null, "month": null, "year": 100, "limit_by": "consumer",
        "header_name": null, "path": null, "policy": "cluster", "fault_tolerant": true, "redis_host": null, "redis_port": 6379,
        "redis_password": null, "redis_username": null, "redis_ssl": false, "redis_ssl_verify": false, "redis_server_name": null,
        "redis_timeout": 2000, "redis_database": 0, "hide_client_headers": false, "error_code": 429,
        "error_message": "API rate limit exceeded", "sync_rate": -1}')
) AS _ (name, config);
INSERT INTO ratelimiting_metrics
    VALUES (:consumer, 'year', date_trunc('year', now(), 'UTC'), '00000000-0000-0000-0000-000000000000', :route, 99);
