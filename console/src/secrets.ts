// Recognizes secrets that no schema marks, by the built-in names of the gateway's `redact.rs`.

const SUFFIXES = `accesskey apikey assertion authkey authorization functionskey jwt passcode
  passphrase passwd password privatekey pwd secret secretkey sessid sessionid signature
  subscriptionkey token tokenhint`.split(/\s+/);
const NAMES = `auth bearer code codeverifier cookie credential credentials devicecode hmac key otp
  pass pin pw samlresponse secwebsocketprotocol session setcookie sid sig ticket`.split(/\s+/);
const SECRET_NAME = new RegExp(`(${SUFFIXES.join("|")}|^x?(${NAMES.join("|")}))\\d*$`, "i");

/** Whether a name, or one of its parts as in `user[password]`, is that of a credential. */
export function isSecretName(name: string): boolean {
  return name.split(/[.[]/).some((part) => SECRET_NAME.test(part.replace(/[\W_]/g, "")));
}

/** Where a secret starts in a header, a URL or an assignment, if there is one. */
export function secretStart(text: string): number | undefined {
  const header = text.match(/^[^:/=]+:(?=.)/)?.[0];
  if (header && isSecretName(header)) return header.length;
  const starts = /(?<![\w.[\]-])([\w.[\]-]+) *=(?!=)|:\/\/(?=[^/?#]*@)/g;
  for (const { 0: start, 1: name, index } of text.matchAll(starts)) {
    if (!name || isSecretName(name)) return index + start.length;
  }
}

/** Whether an edit repeats a stored `name:value`, which can be a credential with any name. */
export function repeatsPairs(edit: unknown, stored: any): boolean {
  if (!edit || !stored || typeof edit !== "object") return false;
  return Object.entries(edit).some(([name, own]) =>
    Array.isArray(own) && /(headers|querystring|body|json)$/.test(name)
      ? own.some((item) => String(item).includes(":") && [stored[name]].flat().includes(item))
      : repeatsPairs(own, stored[name]),
  );
}
