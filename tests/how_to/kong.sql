-- A route that needs an API key, in Kong's tables.
\set workspace '''00000000-0000-4000-8000-000000000001'''
\set service '''00000000-0000-4000-8000-000000000002'''
\set route '''00000000-0000-4000-8000-000000000003'''
\set consumer '''00000000-0000-4000-8000-000000000004'''
INSERT INTO workspaces (id, name) VALUES (:workspace, 'default');
INSERT INTO services (id, ws_id, name, protocol, host, port)
    VALUES (:service, :workspace, 'billing', 'http', 'localhost', 8007);
INSERT INTO routes (id, ws_id, name, service_id, protocols, paths, strip_path, preserve_host)
    VALUES (:route, :workspace, 'billing', :service, '{http,https}', '{/billing}', true, false);
INSERT INTO plugins (id, ws_id, name, route_id, config, enabled, protocols)
    VALUES (gen_random_uuid(), :workspace, 'key-auth', :route, '{}', true, '{http,https}');
INSERT INTO consumers (id, ws_id, username) VALUES (:consumer, :workspace, 'shop');
INSERT INTO keyauth_credentials (id, ws_id, consumer_id, key)
    VALUES (gen_random_uuid(), :workspace, :consumer, 'dGhlIGtleSBvZiBzaG9w');
