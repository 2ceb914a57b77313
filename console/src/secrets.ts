// Recognizes secrets that no schema marks, by the names that the gateway hides in its logs.

/** Until the gateway has said which names are secret, all are. */
let secretName = /./;

export function setSecretNames(pattern: string): void {
  secretName = new RegExp(pattern, "i");
}

/** Whether a name, or one of its parts as in `user[password]`, is that of a credential. */
export function isSecretName(name: string): boolean {
  return name.split(/[.[]/).some((part) => secretName.test(part.replace(/[\W_]/g, "")));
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

/** Whether the list with this name has items such as `name:value`. */
export function holdsPairs(field: string): boolean {
  return /(headers|querystring|body|json)$/.test(field);
}

/** Whether an edit repeats a stored `name:value`, which can be a credential with any name. */
export function repeatsPairs(edit: unknown, stored: unknown): boolean {
  if (!edit || !stored || typeof edit !== "object") return false;
  const before = new Map(Object.entries(stored));
  return Object.entries(edit).some(([name, own]) =>
    Array.isArray(own) && holdsPairs(name)
      ? own.some((item) => String(item).includes(":") && [before.get(name)].flat().includes(item))
      : repeatsPairs(own, before.get(name)),
  );
}
