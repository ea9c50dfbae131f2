// Compiles to `require`, and must get CommonJS: Jest cannot require an ES module.
import assert from "node:assert/strict";
import { types } from "node:util";
import { Client } from "sidelock";

assert.ok(!types.isModuleNamespaceObject(require("sidelock")));
void new Client().withLock("commonjs", {}, (held) => console.log("token", held.token));
