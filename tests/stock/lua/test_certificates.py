"""Certificates and generated keys, judged by Python's `cryptography`."""

import datetime
import ipaddress
from base64 import b64encode

import jwt
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat, load_pem_private_key
from probe import Probe

NOW = datetime.datetime.now(datetime.UTC).replace(microsecond=0)
DAY = datetime.timedelta(days=1)
X509 = "local x509 = require 'resty.openssl.x509' "


class Issued:
    """A certificate and its key. Without an issuer, it is self-signed."""

    def __init__(self, subject: str, issuer: "Issued | None" = None, *, is_ca: bool = False, until: datetime.datetime = NOW + DAY):
        self.key, name = (ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string(subject))
        others = [x509.DNSName("a.test"), x509.IPAddress(ipaddress.ip_address("::1")), x509.RFC822Name("a@a.test")]
        self.certificate = (
            x509.CertificateBuilder(
                issuer.certificate.subject if issuer else name, name, self.key.public_key(), 2**127 + 5, NOW - 2 * DAY, until
            )
            .add_extension(x509.BasicConstraints(is_ca, None), critical=True)
            .add_extension(x509.SubjectAlternativeName(others), critical=False)
            .sign((issuer or self).key, SHA256())
        )
        self.pem = self.certificate.public_bytes(Encoding.PEM).decode()


ROOT = Issued("CN=root", is_ca=True)
MIDDLE = Issued("CN=middle", ROOT, is_ca=True)
CLIENT = Issued("CN=anna,OU=b,OU=a,2.5.4.5=EU.1", MIDDLE)


def test_the_fields_of_a_certificate_are_read(lua: Probe) -> None:
    code = """local certificate = x509.new(pem)
        local subject, serial, others = certificate:get_subject_name(), certificate:get_serial_number(), {}
        for kind, value in pairs(certificate:get_subject_alt_name()) do others[kind] = value end
        return subject:tostring(), subject:find('serialNumber').blob, subject:find('OU', select(2, subject:find('OU'))).blob,
          certificate:get_issuer_name():find('commonName').blob, serial:to_hex(), serial:to_dec(), certificate:get_not_after(),
          others, certificate:get_basic_constraints('ca'), require('resty.string').to_hex(certificate:digest('SHA256')),
          certificate:get_pubkey():tostring(), x509.new(certificate:tostring('DER')):to_PEM()"""
    assert lua(X509 + code, pem=CLIENT.pem) == [
        "CN=anna/OU=a/OU=b/serialNumber=EU.1",
        "EU.1",
        "b",
        "middle",
        f"{2**127 + 5:X}",
        str(2**127 + 5),
        (NOW + DAY).timestamp(),
        {"DNS": "a.test", "IP": "::1", "email": "a@a.test"},
        False,
        CLIENT.certificate.fingerprint(SHA256()).hex(),
        CLIENT.key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode(),
        CLIENT.pem,
    ]


def test_only_the_issuers_key_verifies_a_certificate(lua: Probe) -> None:
    # Plugins put the lines of PEM around the `x5c` of a token, which has no line breaks.
    code = """local certificate = x509.new('-----BEGIN CERTIFICATE-----\\n' .. x5c .. '\\n-----END CERTIFICATE-----')
        return certificate:verify(x509.new(issuer):get_pubkey()), (certificate:verify(x509.new(other):get_pubkey()))"""
    x5c = b64encode(CLIENT.certificate.public_bytes(Encoding.DER)).decode()
    assert lua(X509 + code, x5c=x5c, issuer=MIDDLE.pem, other=ROOT.pem) == [True, False]


def test_a_damaged_certificate_is_an_error_or_fails_verification(lua: Probe) -> None:
    code = """local cut, changed = x509.new(ngx.decode_base64(cut)), x509.new(ngx.decode_base64(changed))
        return cut ~= nil, changed ~= nil and changed:verify(x509.new(issuer):get_pubkey())"""
    der, signed = CLIENT.certificate.public_bytes(Encoding.DER), CLIENT.certificate.tbs_certificate_bytes
    start = der.index(signed)
    for at in range(start, start + len(signed), 3):
        changed = der[:at] + bytes([der[at] ^ 1]) + der[at + 1 :]
        assert lua(X509 + code, cut=b64encode(der[:at]).decode(), changed=b64encode(changed).decode(), issuer=MIDDLE.pem) == [False, False]


@pytest.mark.parametrize(
    ("leaf", "stored", "sent", "error"),
    [
        (CLIENT, [ROOT], [MIDDLE], None),
        (CLIENT, [ROOT, MIDDLE], [], None),
        (CLIENT, [ROOT], [], "unable to get local issuer certificate"),
        (CLIENT, [MIDDLE], [ROOT], "unable to get local issuer certificate"),
        (Issued("CN=old", ROOT, until=NOW - DAY), [ROOT], [], "certificate has expired"),
        (Issued("CN=forged", CLIENT), [ROOT], [MIDDLE, CLIENT], "certificate verify failed"),
    ],
)
def test_a_store_verifies_chains(lua: Probe, leaf: Issued, stored: list[Issued], sent: list[Issued], error: str | None) -> None:
    code = """local store, chain = require('resty.openssl.x509.store').new(), require('resty.openssl.x509.chain').new()
        for _, pem in ipairs(stored) do assert(store:add(x509.new(pem))) end
        for _, pem in ipairs(sent) do assert(chain:add(x509.new(pem))) end
        local ok, problem = store:verify(x509.new(leaf), chain)
        return ok == true, problem or ''"""
    is_trusted, problem = lua(X509 + code, leaf=leaf.pem, stored=[one.pem for one in stored], sent=[one.pem for one in sent])
    assert is_trusted == (error is None)
    assert problem.startswith(error or "")


@pytest.mark.parametrize(
    ("options", "algorithm"),
    [
        ("", "RS256"),
        ("{ type = 'EC', curve = 'prime256v1' }", "ES256"),
        ("{ type = 'EC', curve = 'secp521r1' }", "ES512"),
        ("{ type = 'Ed25519' }", "EdDSA"),
    ],
)
def test_generated_keys_are_exported(lua: Probe, options: str, algorithm: str) -> None:
    code = f"""local key = require('resty.openssl.pkey').new({options})
        return key:to_PEM('private'), key:tostring('private', 'JWK'), key:to_PEM('public')"""
    private, private_jwk, public = lua(code)
    for key in [load_pem_private_key(private.encode(), None), jwt.PyJWK.from_json(private_jwk, algorithm).key]:
        assert jwt.decode(jwt.encode({"a": 1}, key, algorithm), public, [algorithm]) == {"a": 1}


def test_the_numbers_of_an_rsa_key_are_read(lua: Probe) -> None:
    key = rsa.generate_private_key(65537, 2048)
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()).decode()
    code = "local all = require('resty.openssl.pkey').new(pem):get_parameters() return all.n:to_hex(), all.e:to_number(), all.iqmp:to_hex()"
    n, e, iqmp = lua(code, pem=pem)
    assert (int(n, 16), e, int(iqmp, 16)) == (key.public_key().public_numbers().n, 65537, key.private_numbers().iqmp)


@pytest.mark.parametrize(
    ("call", "name"),
    [
        ("x509.new()", "creating certificates"),
        ("x509.new(pem):get_extension('keyUsage')", "x509:get_extension"),
        ("require('resty.openssl.x509.store').new():use_default()", "x509.store:use_default"),
        ("assert(require('resty.openssl.pkey').new({ bits = 1024 }))", "an RSA key with 1024 bits"),
        ("assert(require('resty.openssl.pkey').new({ type = 'X25519' }))", "a key of the type X25519"),
    ],
)
def test_what_is_missing_fails_by_name(lua: Probe, call: str, name: str) -> None:
    (error,) = lua(X509 + f"return (select(2, pcall(function() {call} end)))", pem=CLIENT.pem)
    assert name in error
    assert "is not available in Troop" in error
