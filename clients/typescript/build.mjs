// `npm run build`: compiles the package as ES modules into dist, and as CommonJS into dist/cjs.
import { execSync } from "node:child_process";
import { copyFileSync, mkdirSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { packWorker } from "./pack-worker.mjs";

writeFileSync("worker-code.ts", packWorker());
rmSync("dist", { recursive: true, force: true });
execSync("tsc", { stdio: "inherit" });

// tsc takes the format from the package.json beside the sources, so it compiles a copy of them.
mkdirSync("dist/source");
mkdirSync("dist/cjs");
for (const name of readdirSync(".")) {
  if (name.endsWith(".ts") || name === "tsconfig.json") copyFileSync(name, `dist/source/${name}`);
}
for (const folder of ["source", "cjs"]) writeFileSync(`dist/${folder}/package.json`, '{ "type": "commonjs" }\n');
execSync("tsc --project dist/source --outDir dist/cjs --noCheck", { stdio: "inherit" });
rmSync("dist/source", { recursive: true });
