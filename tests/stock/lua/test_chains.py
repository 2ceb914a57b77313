"""`resty.openssl.x509.store` must come to the same verdict as `openssl verify`."""

import datetime
import subprocess
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding
from probe import Probe

NOW = datetime.datetime.now(datetime.UTC)
DAY = datetime.timedelta(days=1)

CA, NO_CA = x509.BasicConstraints(True, None), x509.BasicConstraints(False, None)
SIGNS_DATA = x509.KeyUsage(True, False, False, False, False, False, False, False, False)
SIGNS_CERTIFICATES = x509.KeyUsage(False, False, False, False, False, True, False, False, False)
ONLY_OK = x509.NameConstraints([x509.DNSName("ok.test")], None)
NOT_BAD = x509.NameConstraints(None, [x509.DNSName("bad.test")])
ONLY_OK_MAIL = x509.NameConstraints([x509.RFC822Name("ok.test")], None)
UNKNOWN = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.3.6.1.4.1.32473.1"), b"\x05\x00")
HOST_OK = x509.SubjectAlternativeName([x509.DNSName("ok.test")])
MAIL_OK = x509.SubjectAlternativeName([x509.RFC822Name("a@ok.test")])
ROOT, MIDDLE, LEAF = ("CN=root", CA), ("CN=middle", CA), ("CN=leaf", NO_CA)


def limited(length: int) -> x509.BasicConstraints:
    return x509.BasicConstraints(True, length)


# Each chain starts at its root. A certificate is its subject, followed by its critical extensions.
TRUSTED = {
    "plain": [ROOT, MIDDLE, LEAF],
    "root with pathlen 0 above the leaf": [("CN=root", limited(0)), LEAF],
    "root with pathlen 1": [("CN=root", limited(1)), MIDDLE, LEAF],
    "new key of a root with pathlen 0": [("CN=root", limited(0)), ROOT, LEAF],
    "authorities with keyCertSign": [(*ROOT, SIGNS_CERTIFICATES), (*MIDDLE, SIGNS_CERTIFICATES), (*LEAF, SIGNS_DATA)],
    "permitted common name": [(*ROOT, ONLY_OK), ("CN=www.OK.test", NO_CA)],
    "common name that is no host": [(*ROOT, ONLY_OK), ("CN=Anna B. Smith", NO_CA)],
    "common name beside a permitted host": [(*ROOT, ONLY_OK), ("CN=bad.test", NO_CA, HOST_OK)],
    "common name that isn't excluded": [(*ROOT, NOT_BAD), ("CN=notbad.test", NO_CA)],
    "self-signed leaf in the store": [LEAF],
}
REJECTED = {
    "root with pathlen 0": [("CN=root", limited(0)), MIDDLE, LEAF],
    "root with pathlen 1 above two": [("CN=root", limited(1)), MIDDLE, ("CN=lower", CA), LEAF],
    "intermediate with pathlen 0": [ROOT, ("CN=middle", limited(0)), ("CN=lower", CA), LEAF],
    "root without keyCertSign": [(*ROOT, SIGNS_DATA), LEAF],
    "intermediate without keyCertSign": [ROOT, (*MIDDLE, SIGNS_DATA), LEAF],
    "common name outside of the root's domain": [(*ROOT, ONLY_OK), ("CN=bad.test", NO_CA)],
    "common name outside of the intermediate's domain": [ROOT, (*MIDDLE, ONLY_OK), ("CN=notok.test", NO_CA)],
    "second common name": [(*ROOT, ONLY_OK), ("CN=bad.test,CN=ok.test", NO_CA)],
    "common name beside an email address": [(*ROOT, ONLY_OK), ("CN=bad.test", NO_CA, MAIL_OK)],
    "excluded common name": [(*ROOT, NOT_BAD), MIDDLE, ("CN=www.bad.test", NO_CA)],
    "email address in the subject": [(*ROOT, ONLY_OK_MAIL), ("1.2.840.113549.1.9.1=a@bad.test", NO_CA)],
    "root with an unknown extension": [(*ROOT, UNKNOWN), LEAF],
    "self-signed leaf with an unknown extension": [(*LEAF, UNKNOWN)],
    "issued by a self-signed leaf": [("CN=root", NO_CA), LEAF],
}


def issue(chain: list[tuple]) -> list[str]:
    """The certificates of a chain, in PEM format."""
    issuer, pems = None, []
    for subject, *extensions in chain:
        key, name = (ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string(subject))
        issuer_key, issuer_name = issuer or (key, name)
        builder = (
            x509.CertificateBuilder(issuer_name, name, key.public_key(), x509.random_serial_number(), NOW - DAY, NOW + DAY)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()), critical=False)
        )
        for extension in extensions:
            builder = builder.add_extension(extension, critical=True)
        pems.append(builder.sign(issuer_key, SHA256()).public_bytes(Encoding.PEM).decode())
        issuer = key, name
    return pems


def verdicts(lua: Probe, folder: Path, stored: str, sent: list[str]) -> tuple[bool, bool]:
    """Whether OpenSSL and Troop trust the last of the certificates that a client has sent."""
    for name, text in {"stored": stored, "sent": "".join(sent), "leaf": sent[-1]}.items():
        (folder / name).write_text(text)
    command = "openssl verify -trusted stored -untrusted sent leaf"
    openssl = subprocess.run(command.split(), cwd=folder, capture_output=True, check=False)

    code = """local x509 = require 'resty.openssl.x509'
        local store, chain = require('resty.openssl.x509.store').new(), require('resty.openssl.x509.chain').new()
        assert(store:add(x509.new(stored)))
        for _, pem in ipairs(sent) do assert(chain:add(x509.new(pem))) end
        return store:verify(x509.new(sent[#sent]), chain) == true"""
    return openssl.returncode == 0, lua(code, stored=stored, sent=sent)[0]


@pytest.mark.parametrize("name", [*TRUSTED, *REJECTED])
def test_a_chain_is_judged_as_by_openssl(lua: Probe, tmp_path: Path, name: str) -> None:
    pems = issue((TRUSTED | REJECTED)[name])
    assert verdicts(lua, tmp_path, pems[0], pems) == (name in TRUSTED, name in TRUSTED)


def test_a_self_signed_certificate_must_itself_be_in_the_store(lua: Probe, tmp_path: Path) -> None:
    assert verdicts(lua, tmp_path, issue([LEAF])[0], issue([LEAF])) == (False, False)


def test_an_intermediate_with_the_name_of_its_issuer_is_no_root(lua: Probe, tmp_path: Path) -> None:
    _, renewed, leaf = issue([ROOT, ROOT, LEAF])
    assert verdicts(lua, tmp_path, renewed, [leaf]) == (False, False)
