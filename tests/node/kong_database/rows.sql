-- Rows for each of Kong's tables, as Kong writes them. The test replaces the words in angle brackets.
-- Rows named "old" were written by earlier versions: columns that were added later are NULL.
CREATE FUNCTION id(name text) RETURNS uuid LANGUAGE sql
    AS $$ SELECT overlay(overlay(md5(name) PLACING '4' FROM 13) PLACING '8' FROM 17)::uuid $$;
CREATE FUNCTION at() RETURNS timestamptz LANGUAGE sql AS $$ SELECT timestamptz '2026-01-02 03:04:05Z' $$;
CREATE FUNCTION ws() RETURNS uuid LANGUAGE sql AS $$ SELECT id('default') $$;

INSERT INTO workspaces VALUES (ws(), 'default', NULL, at(), NULL, NULL, at()),
    (id('other'), 'other', NULL, at(), '{}', '{}', at());

INSERT INTO certificates VALUES
    (id('certificate'), at(), '<CERTIFICATE>', '<KEY>', '{tls}', ws(), NULL, NULL, at());
INSERT INTO snis VALUES (id('sni'), at(), 'localhost', id('certificate'), NULL, ws(), at()),
    (id('wildcard'), at(), '*.a.test', id('certificate'), NULL, ws(), NULL);
INSERT INTO ca_certificates VALUES (id('authority'), at(), '<AUTHORITY>', NULL,
    encode(sha256(decode(regexp_replace('<AUTHORITY>', '-----[A-Z ]+-----', '', 'g'), 'base64')), 'hex'), at());
INSERT INTO sm_vaults VALUES
    (id('vault'), ws(), 'secrets', 'env', 'Secrets', '{"prefix": null}', at(), at(), NULL);
INSERT INTO key_sets VALUES (id('set'), 'set', NULL, ws(), at(), at());
INSERT INTO keys VALUES
    (id('pem'), id('set'), 'pem', 'keys:1:' || id('set'), ws(), '1', NULL,
        jsonb_build_object('private_key', '<KEY>', 'public_key', NULL), NULL, at(), at()),
    (id('jwk'), NULL, 'jwk', 'keys:2:', ws(), '2', '{"kid": "2", "kty": "EC", "crv": "P-256",
        "x": "MKBCTNIcKUSDii11ySs3526iDZ8AiTo7Tu6KPAqv7D4",
        "y": "4Etl6SRW2YiLUrN5vfvVHuhp7x8PxltmWWlbbM4IFyM"}', NULL, '{}', at(), at());

INSERT INTO upstreams VALUES (id('pool'), at(), 'pool', 'header', 'ip', 'X-User', NULL, NULL, '/', 10000,
    '{"threshold": 0, "active": {"type": "http", "timeout": 1, "concurrency": 10, "http_path": "/",
        "https_sni": null, "https_verify_certificate": true, "headers": null,
        "healthy": {"interval": 0, "successes": 0, "http_statuses": [200, 302]},
        "unhealthy": {"interval": 0, "tcp_failures": 0, "timeouts": 0, "http_failures": 0,
            "http_statuses": [429, 404, 500, 501, 502, 503, 504, 505]}},
    "passive": {"type": "http", "healthy": {"successes": 0, "http_statuses": [200, 201]},
        "unhealthy": {"tcp_failures": 0, "timeouts": 0, "http_failures": 0,
            "http_statuses": [429, 500, 503]}}}',
    NULL, 'consistent-hashing', 'pool.test', id('certificate'), ws(), NULL, NULL, NULL, NULL, false, at());
INSERT INTO upstreams (id, created_at, name, hash_on, hash_fallback, slots, ws_id)
    VALUES (id('old pool'), at(), 'old', 'none', 'none', 1000, ws());
INSERT INTO targets SELECT id(target), at() + '0.123 s', id('pool'), target, weight, NULL, ws(),
    format('targets:%s:%s::::%s', id('pool'), target, ws()), at() + '0.456 s'
    FROM (VALUES ('127.0.0.1:<PORT>', 100), ('[0000:0000:0000:0000:0000:0000:0000:0001]:1', 0))
    AS _ (target, weight);

INSERT INTO services VALUES
    (id('pooled'), at(), at(), 'pooled', 5, 'http', 'pool', 80, '/base', 60000, 60000, 60000, '{a,b}',
        NULL, NULL, NULL, NULL, ws(), true),
    (id('secure'), at(), at(), 'secure', 0, 'https', 'a.test', 443, NULL, 1, 2, 3, '{}',
        id('certificate'), true, 2, ARRAY[id('authority')], ws(), false),
    (id('stream'), at(), at(), 'stream', 5, 'tcp', 'a.test', 5432, NULL, 1, 2, 3, NULL,
        NULL, NULL, NULL, NULL, ws(), true),
    (id('grpc'), at(), at(), NULL, 5, 'grpc', 'a.test', 80, NULL, 1, 2, 3, NULL,
        NULL, NULL, NULL, NULL, ws(), true),
    (id('foreign'), at(), at(), 'pooled', 5, 'http', 'x.test', 80, NULL, 1, 2, 3, NULL,
        NULL, NULL, NULL, NULL, id('other'), true);

INSERT INTO routes SELECT id(name), at(), at(), name, id('pooled'), '{http,https}', NULL, NULL,
    ARRAY['/' || name], NULL, NULL, NULL, 0, true, false, NULL, 426, NULL, 'v0', ws(), true, true
    FROM unnest('{open,key-auth,basic-auth,jwt,hmac-auth,oauth2,old,lists,regex,expression,stream,grpc,
        serviceless}'::text[]) AS name;
UPDATE routes SET request_buffering = NULL, response_buffering = NULL, path_handling = 'v1',
    https_redirect_status_code = NULL WHERE name = 'old';
UPDATE routes SET methods = '{}', hosts = '{}', snis = '{}', headers = '{}', tags = '{}', priority = 0
    WHERE name = 'lists';
UPDATE routes SET paths = '{"~/users/(?<user>\\d+)$"}', methods = '{GET,POST}', regex_priority = 5,
    hosts = '{*.a.test,b.test:8000}', headers = '{"x-version": ["1", "2"]}' WHERE name = 'regex';
UPDATE routes SET paths = NULL, expression = 'http.path ^= "/expression"', priority = 70368744177663
    WHERE name = 'expression';
UPDATE routes SET paths = NULL, protocols = '{tcp,tls}', service_id = id('stream'), snis = '{a.test}',
    sources = ARRAY['{"ip": "10.0.0.0/8", "port": null}']::jsonb[],
    destinations = ARRAY['{"ip": null, "port": 5432}']::jsonb[] WHERE name = 'stream';
UPDATE routes SET protocols = '{grpc,grpcs}', service_id = id('grpc'), strip_path = false
    WHERE name = 'grpc';
UPDATE routes SET service_id = NULL WHERE name = 'serviceless';

INSERT INTO consumers VALUES (id('anna'), at(), 'anna', 'a-1', '{a,b}', ws(), at()),
    (id('old'), at(), NULL, 'old', NULL, ws(), NULL);
INSERT INTO acls VALUES (id('acl'), at(), id('anna'), 'staff',
    format('acls:%s:staff::::%s', id('anna'), ws()), NULL, ws());
INSERT INTO keyauth_credentials SELECT id(key), at(), id('anna'), key, NULL, now() + ttl::interval, ws()
    FROM (VALUES ('permanent', NULL), ('temporary', '1 h'), ('expired', '-1 h')) AS _ (key, ttl);
-- SHA-1 of "password" and the consumer's ID
INSERT INTO basicauth_credentials VALUES (id('basic'), at(), id('anna'), 'anna',
    '39e3afa44b5e6e38c652da28a5ab970795bf80f2', NULL, ws());
INSERT INTO hmacauth_credentials VALUES (id('hmac'), at(), id('anna'), 'anna', 'secret', NULL, ws());
INSERT INTO jwt_secrets VALUES (id('jwt'), at(), id('anna'), 'issuer', 'secret', 'HS256', NULL, NULL, ws());
-- the hash of "client-secret"
INSERT INTO oauth2_credentials VALUES (id('app'), at(), 'app', id('anna'), 'client',
    '$pbkdf2-sha512$i=10000,l=32$MDEyMzQ1Njc4OWFiY2RlZg$Xy+14U4Qgr4bRYn3FYo858fb+UhFmL7cNzh4wGTEISE',
    '{https://a.test/back}', NULL, 'confidential', true, ws()),
    (id('old app'), at(), 'old', id('old'), 'old', 'plain', NULL, NULL, NULL, NULL, ws());
INSERT INTO oauth2_tokens VALUES (id('token'), at(), id('app'), id('pooled'), 'token', 'refresh', 'bearer',
        0, 'user', 'email', NULL, ws()),
    (id('fresh'), now(), id('app'), id('pooled'), 'fresh', NULL, 'bearer', 7200, NULL, '',
        now() + '14 d', ws()),
    (id('stale'), at(), id('app'), id('pooled'), 'stale', 'renew', 'bearer', 1, NULL, NULL,
        now() + '14 d', ws());
INSERT INTO sessions VALUES (id('session'), 'c2Vzc2lvbg', 3600, 'ZGF0YQ', at(), now() + '1 h');
INSERT INTO acme_storage VALUES (id('acme'), 'kong_acme:account:a', '{"key": "k"}', at(), NULL);

INSERT INTO plugins SELECT id(name || ' plugin'), at(), name, NULL, NULL, id(route), config::jsonb, true,
    format('plugins:%s:%s::::%s', name, id(route), ws()), '{grpc,grpcs,http,https}', NULL, ws(), NULL, at()
FROM (VALUES
    ('key-auth', 'key-auth', '{"key_names": ["apikey"], "anonymous": null, "realm": null,
        "hide_credentials": false, "key_in_header": true, "key_in_query": true, "key_in_body": false,
        "run_on_preflight": true}'),
    ('acl', 'key-auth', '{"allow": ["staff"], "deny": null, "hide_groups_header": false,
        "always_use_authenticated_groups": false}'),
    ('basic-auth', 'basic-auth', '{"anonymous": null, "hide_credentials": false, "realm": "service"}'),
    ('jwt', 'jwt', '{"uri_param_names": ["jwt"], "cookie_names": [], "header_names": ["authorization"],
        "key_claim_name": "iss", "secret_is_base64": false, "claims_to_verify": null, "anonymous": null,
        "run_on_preflight": true, "maximum_expiration": 0, "realm": null}'),
    ('hmac-auth', 'hmac-auth', '{"clock_skew": 9999999999, "enforce_headers": [], "anonymous": null,
        "algorithms": ["hmac-sha256"], "hide_credentials": false, "validate_request_body": false}'),
    ('oauth2', 'oauth2', '{"scopes": null, "provision_key": "p", "token_expiration": 7200,
        "enable_client_credentials": true, "enable_authorization_code": true, "pkce": "lax",
        "accept_http_if_already_terminated": false, "refresh_token_ttl": 1209600}'),
    ('request-termination', 'serviceless', '{"status_code": 418, "message": null, "body": null,
        "content_type": null, "echo": false, "trigger": null}'),
    -- Lua has one type for lists and objects, so that empty lists can be stored as objects
    ('response-transformer', 'old', '{"add": {"headers": ["x-old:yes"], "json": {}, "json_types": {}},
        "remove": {"headers": {}, "json": {}}, "append": {"headers": {}, "json": {}}}'),
    ('ip-restriction', 'old', '{"allow": ["127.0.0.1"], "deny": null, "blacklist": null}'),
    ('request-transformer', 'open', '{"http_method": null,
        "add": {"headers": ["x-added:yes"], "querystring": [], "body": []}}')
) AS _ (name, route, config);
-- The secret is the variable PATH, which each node has.
INSERT INTO plugins VALUES (id('limit'), at(), 'rate-limiting', id('anna'), id('pooled'), NULL,
    '{"second": null, "minute": null, "hour": 1000, "limit_by": "consumer", "policy": "local",
        "fault_tolerant": true, "sync_rate": -1, "error_code": 429, "redis": {"host": null, "port": 6379,
        "password": "{vault://secrets/path}", "timeout": 2000, "database": 0, "ssl": false}}', true,
    format('plugins:rate-limiting::%s:%s::%s', id('pooled'), id('anna'), ws()), '{http,https}', '{a}',
    ws(), 'limit', at());
INSERT INTO oauth2_authorization_codes VALUES (id('code'), now(), id('app'), id('pooled'), 'code', 'user',
    '', now() + '300 s', NULL, NULL, ws(), id('oauth2 plugin'));
INSERT INTO filter_chains VALUES (id('chain'), 'chain', true, id('open'), NULL, ws(), 'filter_chains:1',
    ARRAY['{"name": "filter", "enabled": true}']::jsonb[], NULL, at(), at());

-- Kong's own state
INSERT INTO schema_meta VALUES ('schema_meta', 'core', '024_380_to_390', '{000_base,024_380_to_390}', '{}');
INSERT INTO parameters VALUES ('cluster_id', id('cluster'), NULL);
INSERT INTO locks VALUES ('migrations', 'node', now());
INSERT INTO tags VALUES (id('anna'), 'consumers', '{a,b}');
INSERT INTO cluster_events VALUES (id('event'), id('node'), now(), NULL, now(), 'invalidations', 'router');
INSERT INTO clustering_data_planes VALUES (id('node'), 'node', '10.0.0.1', now(), md5(''), now(), '3.9.1',
    'normal', now(), '{}', '{}', '{}');
INSERT INTO clustering_rpc_requests VALUES (1, id('node'), id('node'), now(), '{}');
INSERT INTO clustering_sync_version VALUES (1);
INSERT INTO clustering_sync_delta VALUES (1, 'consumers', '{}', ws(), '{}');
INSERT INTO ratelimiting_metrics VALUES ('anna', 'hour', now(), id('pooled'), id('open'), 1, now());
INSERT INTO response_ratelimiting_metrics VALUES ('anna', 'a_hour', now(), id('pooled'), id('open'), 1);
