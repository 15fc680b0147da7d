// Checks connect-redis with express-session. See ../libraries.py for the arguments.
import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import { createClient } from "redis";

async function serve(port) {
  const client = await createClient({ url: `redis://127.0.0.1:${port}` }).connect();
  const store = new RedisStore({ client });
  const app = express();
  app.use(session({ store, secret: "secret", resave: false, saveUninitialized: false }));
  app.get("/read", (req, res) => res.json(req.session.views ?? 0));
  app.get("/logout", (req, res) => req.session.destroy((error) => res.json(error?.message ?? 0)));
  app.get("/view", (req, res) => {
    req.session.cookie.maxAge = Number(req.query.age ?? 600_000);
    res.json((req.session.views = (req.session.views ?? 0) + 1));
  });
  // express-session reports a failed write here, but still sends a successful response.
  app.use((error, _req, _res, _next) => process.nextTick(assert.ifError, error));
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");
  return { store, url: `http://127.0.0.1:${server.address().port}` };
}

async function expect(server, path, views, cookie = "") {
  const response = await fetch(servers[server % 2].url + path, { headers: { cookie } });
  assert.equal(await response.json(), views);
  return response.headers.get("set-cookie")?.split(";")[0];
}

async function visit(user) {
  const cookie = await expect(user, "/view", 1);
  for (let n = 1; n < 5; n++) await expect(user + n, "/view", n + 1, cookie);
  await expect(user + 1, "/read", 5, cookie);
  return cookie;
}

const servers = await Promise.all(process.argv.slice(2, 4).map(serve));
while (!existsSync(process.argv[5])) {
  const [cookie] = await Promise.all([...Array(8).keys()].map(visit));
  await expect(0, "/logout", 0, cookie);
  await expect(1, "/read", 0, cookie);
  assert.deepEqual((await servers[0].store.all()).map((it) => it.views), Array(7).fill(5));
  await servers[0].store.clear();
  assert.equal(await servers[1].store.length(), 0);
  console.log("round");
}
await expect(1, "/read", 1, await expect(0, "/view?age=2000", 1));
await setTimeout(3000);
assert.equal(await servers[1].store.length(), 0);
process.exit();
