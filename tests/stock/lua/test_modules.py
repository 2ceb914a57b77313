"""Libraries, judged by OpenSSL, zlib and PyJWT where they have a format."""

import gzip
import hashlib
import subprocess
import zlib
from base64 import b64decode, b64encode

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from harness import Gateway
from probe import Probe, Web, add_route

RSA = rsa.generate_private_key(65537, 2048)
KEYS = {
    "RS256": RSA,
    "PS384": RSA,
    "ES256": ec.generate_private_key(ec.SECP256R1()),
    "ES512": ec.generate_private_key(ec.SECP521R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate(),
}


def text(data: bytes) -> str:
    return b64encode(data).decode()


def public(algorithm: str, encoding: Encoding) -> bytes:
    return KEYS[algorithm].public_key().public_bytes(encoding, PublicFormat.SubjectPublicKeyInfo)


@pytest.mark.parametrize("algorithm", KEYS)
def test_der_keys_verify_tokens_but_are_no_secrets(lua: Probe, algorithm: str) -> None:
    code = """local parser, key = require 'kong.plugins.jwt.jwt_parser', ngx.decode_base64(der)
        return parser:new(token):verify_signature(key), parser:new(parser.encode({}, key)):verify_signature(key)"""
    assert lua(code, token=jwt.encode({}, KEYS[algorithm], algorithm), der=text(public(algorithm, Encoding.DER))) == [True, False]


@pytest.mark.parametrize("algorithm", KEYS)
def test_keys_sign_and_verify_in_pem_and_jwk_format(lua: Probe, algorithm: str) -> None:
    key, judge = KEYS[algorithm], jwt.get_algorithm_by_name(algorithm)
    code = """local pkey, raw = require 'resty.openssl.pkey', { ecdsa_use_raw = true }
        local signer, verifier = assert(pkey.new(private)), assert(pkey.new(public))
        local function verify(text) return verifier:verify(ngx.decode_base64(theirs), text, digest, padding, raw) end
        return ngx.encode_base64(signer:sign('text', digest, padding, raw)), verify('text'), verify('other'), signer:to_PEM()"""
    options = {"digest": f"sha{algorithm[2:]}", "padding": 6 if algorithm == "PS384" else 1, "theirs": text(judge.sign(b"text", key))}
    for private in (key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(), judge.to_jwk(key)):
        signature, *results = lua(code, private=private, public=judge.to_jwk(key.public_key()), **options)
        assert judge.verify(b"text", key.public_key(), b64decode(signature))
        assert results == [True, False, public(algorithm, Encoding.PEM).decode()]


@pytest.mark.parametrize("algorithm", KEYS)
def test_public_keys_are_exported_as_jwk(lua: Probe, algorithm: str) -> None:
    [jwk] = lua("return require('resty.openssl.pkey').new(pem):tostring('public', 'JWK')", pem=public(algorithm, Encoding.PEM).decode())
    assert jwt.get_algorithm_by_name(algorithm).from_jwk(jwk) == KEYS[algorithm].public_key()


def test_evp_verifies_with_a_certificate_of_the_right_type(lua: Probe, web: Web) -> None:
    code = """local evp = require 'resty.evp'
        local signer, source = evp.ECSigner:new(key), evp.Cert:new(cert)
        local raw = signer:get_raw_sig(signer:sign('a', 'SHA256'))
        return evp.ECVerifier:new(source):verify('a', raw, 'SHA256'), (evp.RSAVerifier:new(source):verify('a', raw, 'SHA256'))"""
    assert lua(code, **{name: (web.folder / f"{name}.pem").read_text() for name in ("cert", "key")}) == [True, False]


@pytest.mark.parametrize("mode", ["cbc", "ecb", "ctr", "cfb"])
def test_aes_derives_keys_like_openssl(lua: Probe, mode: str) -> None:
    command = f"openssl enc -aes-256-{mode} -md sha512 -k password -S {b'saltsalt'.hex()}".split()
    expected = text(subprocess.run(command, input=b"a session", capture_output=True, check=True).stdout)
    code = """local aes = require 'resty.aes'
        local cipher = aes:new('password', 'saltsalt', aes.cipher(256, mode), aes.hash.sha512, 1)
        return ngx.encode_base64(cipher:encrypt('a session')), cipher:decrypt(ngx.decode_base64(expected))"""
    assert lua(code, mode=mode, expected=expected) == [expected, "a session"]


def test_gcm_authenticates_its_data(lua: Probe) -> None:
    code = """local c, key, iv = require('resty.openssl.cipher').new('aes-256-gcm'), ('k'):rep(32), ('i'):rep(12)
        local data, tag = c:encrypt(key, iv, 'text', false, 'aad'), c:get_aead_tag()
        return ngx.encode_base64(data .. tag), c:decrypt(key, iv, data, false, 'aad', tag), c:decrypt(key, iv, data, false, 'x', tag)"""
    assert lua(code) == [text(AESGCM(b"k" * 32).encrypt(b"i" * 12, b"text", b"aad")), "text", None, "decryption failed"]


def test_keys_are_derived(lua: Probe) -> None:
    code = """local kdf = require 'resty.openssl.kdf'
        return ngx.encode_base64(kdf.derive({
          type = kdf[name], outlen = 44, md = 'sha256', salt = 's', hkdf_key = 'k', hkdf_info = 'i', pass = 'k', pbkdf2_iter = 9 }))"""
    assert lua(code, name="HKDF") == [text(HKDF(SHA256(), 44, b"s", b"i").derive(b"k"))]
    assert lua(code, name="PBKDF2") == [text(hashlib.pbkdf2_hmac("sha256", b"k", b"s", 9, 44))]


def test_zlib_works_in_pieces(lua: Probe) -> None:
    code = """local zlib, data = require 'zlib', ngx.decode_base64(packed)
        local inflate = zlib.inflate()
        local start, ends_early = inflate(data:sub(1, 14))
        local rest, ends = inflate(data:sub(15))
        return ngx.encode_base64((zlib.deflate()(start .. rest, 'finish'))), ends_early, ends"""
    for compress in (gzip.compress, zlib.compress):
        packed, *ends = lua(code, packed=text(compress(b"some text " * 99)))
        assert (zlib.decompress(b64decode(packed)), ends) == (b"some text " * 99, [False, True])


def test_decompression_has_a_limit(lua: Probe) -> None:
    code = "return require('kong.tools.gzip').inflate_gzip(ngx.decode_base64(packed))"
    assert "larger than 8 MiB" in lua(code, packed=text(gzip.compress(bytes(9 << 20))))[1]


def test_penlight_is_found_and_reads_folders(lua: Probe, web: Web) -> None:
    code = """local path = require 'pl.path'
        return path.isdir(folder), path.getsize(folder .. '/large'), #require('pl.dir').getfiles(folder, '*.pem'),
          require('pl.pretty').write({ 1 }, ''), (require('pl.template').substitute('$(a)', { a = 'b' }))"""
    assert lua(code, folder=str(web.folder)) == [True, 300_000, 2, "{1}", "b"]


@pytest.mark.parametrize(
    ("expression", "result"),
    [
        ("require('resty.ipmatcher').new_with_value({ ['10.0.0.0/8'] = 1, ['10.128.0.0/9'] = 2, ['::/0'] = 3 }):match('10.200.0.1')", 2),
        ("require('resty.ipmatcher').new({ '10.128.0.0/9', '::/0' }):match('10.1.0.1')", False),
        ("require('socket.url').absolute('http://a/b/c/d?q', '../e?f')", "http://a/b/e?f"),
        ("require('kong.tools.timestamp').get_timestamps(1709251199).month", 1706745600000),
        ("require('string.buffer').new():put('ab', 1):skip(1):get()", "b1"),
        ("require('kong.tools.sandbox').sandbox('return type(io)')()", "nil"),
        ("kong.db.plugins:cache_key('a', nil, 'b'):sub(1, 15)", "plugins:a::b:::"),
        ("(function() ngx.var.session_secret = 'a' return ngx.var.session_secret end)()", "a"),
        ("('z\\0'):find('%z')", 2),
        ("debug.getinfo(1).short_src", "test"),
    ],
)
def test_helpers_return_what_they_do_in_kong(lua: Probe, expression: str, result: object) -> None:
    assert lua(f"return ({expression})") == [result]


def test_an_upstreams_body_ends_with_an_empty_chunk(gateway: Gateway) -> None:
    assert gateway.request("POST", "/run/on", {"code": "", "variables": {}}).body == b"POST /ON"


def test_a_renamed_field_keeps_its_former_name(gateway: Gateway) -> None:
    add_route(gateway, "renamed", {"probe": {"redis_port": 7000}})
    assert gateway.admin("GET", "/routes/renamed/plugins")["data"][0]["config"]["redis"]["port"] == 7000


def test_the_acl_groups_of_a_consumer_can_be_read(gateway: Gateway, lua: Probe) -> None:
    consumer = gateway.admin("POST", "/consumers", {"username": "ben"})
    gateway.admin("POST", "/consumers/ben/acls", {"group": "gold"})
    code = "local groups = require('kong.plugins.acl.groups').get_consumer_groups(id) return groups[1], groups.gold"
    assert lua(code, id=consumer["id"]) == ["gold", "gold"]


def test_inspect_shows_values_in_its_usual_format(lua: Probe) -> None:
    code = """local inspect = require 'inspect'
        local value = { 1, 'two', name = { 'say "a"\\n' }, ['a b'] = print, secret = 's3cret' }
        value.self = value
        local function hide(item, path) return path[#path] ~= 'secret' and item or nil end
        return inspect(value, { process = hide }), inspect({ a = { b = {} } }, { depth = 1, newline = ' ', indent = '' })"""
    whole = """<1>{ 1, "two",\n  ["a b"] = <function 1>,\n  name = { 'say "a"\\n' },\n  self = <table 1>\n}"""
    assert lua(code) == [whole, "{ a = {...} }"]


def test_raw_headers_keep_their_case_so_that_code_can_replace_one(gateway: Gateway) -> None:
    code = """kong.response.set_header("X-Source", "old")
        local headers = ngx.resp.get_headers(0, true)
        headers["X-Source"] = "new"
        kong.response.exit(200, ngx.req.get_headers(0, true)["X-Mixed-Case"], headers)"""
    response = gateway.request("POST", "/run", {"code": code, "variables": {}}, {"X-Mixed-Case": "kept"})
    assert (response.headers.get_all("X-Source"), response.body) == (["new"], b"kept")
