// Texts to read, copy or download: CSV and diffs.

/** A table for spreadsheets. */
export function csv(headings: string[], rows: unknown[][]): string {
  return [headings, ...rows].map((row) => `${row.map(cell).join(",")}\r\n`).join("");
}

function cell(value: unknown): string {
  const text = [value ?? ""].flat().join(" ");
  // spreadsheets would run these as formulas. Those that split at `;` or tabs ignore our quotes.
  const safe = text.replace(/^(?=[=+\-@\t\r])|(?<=[;\t\r\n])(?=[ "]*[=+\-@])/g, "'");
  return /[",;\t\r\n]/.test(safe) ? `"${safe.replaceAll('"', '""')}"` : safe;
}

export interface DiffLine {
  /** `a` for added, `d` for deleted, `c` for context. */
  kind: "a" | "d" | "c";
  text: string;
}

const CONTEXT = 3;
/** Longer documents are compared as a whole. */
const MAX_LINES = 1_500;

/** The changed lines, with a few others around them. */
export function diff(before: string, after: string): DiffLine[] {
  const [a, b] = [before, after].map((text) => (text ? text.replace(/\n$/, "").split("\n") : []));
  const lines: DiffLine[] = [];
  let start = 0;
  while (start < a.length && start < b.length && a[start] === b[start]) start++;
  let end = 0;
  while (
    end < a.length - start &&
    end < b.length - start &&
    a[a.length - 1 - end] === b[b.length - 1 - end]
  ) {
    end++;
  }
  const [old, own] = [a.slice(start, a.length - end), b.slice(start, b.length - end)];
  for (const text of a.slice(0, start)) lines.push({ kind: "c", text });
  lines.push(...changed(old, own));
  for (const text of a.slice(a.length - end)) lines.push({ kind: "c", text });
  return folded(lines);
}

/** The longest common subsequence stays, the rest is deleted or added. */
function changed(old: string[], own: string[]): DiffLine[] {
  if (old.length > MAX_LINES || own.length > MAX_LINES) {
    return [
      ...old.map((text) => ({ kind: "d" as const, text })),
      ...own.map((text) => ({ kind: "a" as const, text })),
    ];
  }
  const length = Array.from({ length: old.length + 1 }, () => new Uint16Array(own.length + 1));
  for (let i = old.length - 1; i >= 0; i--) {
    for (let j = own.length - 1; j >= 0; j--) {
      length[i][j] =
        old[i] === own[j] ? length[i + 1][j + 1] + 1 : Math.max(length[i + 1][j], length[i][j + 1]);
    }
  }
  const lines: DiffLine[] = [];
  let [i, j] = [0, 0];
  while (i < old.length || j < own.length) {
    if (i < old.length && j < own.length && old[i] === own[j]) {
      lines.push({ kind: "c", text: old[i++] });
      j++;
    } else if (i < old.length && (j === own.length || length[i + 1][j] >= length[i][j + 1])) {
      lines.push({ kind: "d", text: old[i++] });
    } else {
      lines.push({ kind: "a", text: own[j++] });
    }
  }
  return lines;
}

function folded(lines: DiffLine[]): DiffLine[] {
  if (lines.every((line) => line.kind === "c")) return [];
  const near = lines.map((_, at) =>
    lines.slice(Math.max(0, at - CONTEXT), at + CONTEXT + 1).some((line) => line.kind !== "c"),
  );
  const result: DiffLine[] = [];
  lines.forEach((line, at) => {
    // headings, such as `config:`, say where a change is
    const isHeading = line.kind === "c" && /^\w+:$/.test(line.text);
    if (near[at] || isHeading) result.push(line);
    else if (result.at(-1)?.text !== "…") result.push({ kind: "c", text: "…" });
  });
  return result;
}

export async function copy(text: string): Promise<void> {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  // browsers only have a clipboard on HTTPS and localhost
  const area = document.createElement("textarea");
  area.value = text;
  // nothing behind a dialog can be selected
  const focused = document.activeElement as HTMLElement | null;
  (document.querySelector("dialog:modal") ?? document.body).append(area);
  area.select();
  const isCopied = document.execCommand("copy");
  area.remove();
  focused?.focus();
  if (!isCopied) throw new Error("The browser doesn't allow copying");
}

export function download(name: string, text: string): void {
  const link = document.createElement("a");
  const type = name.endsWith(".csv") ? "text/csv" : "application/yaml";
  link.href = URL.createObjectURL(new Blob([text], { type }));
  link.download = name;
  link.click();
  URL.revokeObjectURL(link.href);
}
