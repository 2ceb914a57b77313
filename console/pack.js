// Compresses the built files. They are compiled into the gateway.
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { gzipSync } from "node:zlib";

for (const name of ["app.js", "chart.js", "lazy.js", "yaml.js", "app.css", "icon.svg"]) {
  const packed = gzipSync(readFileSync(`dist/${name}`), { level: 9 });
  writeFileSync(`dist/${name}.gz`, packed);
  rmSync(`dist/${name}`);
}
