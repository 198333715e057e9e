// A real OpenID Connect provider. `oidc.py` starts it, with the path of its settings as the argument.
import { readFileSync } from "node:fs";
import { createServer } from "node:https";

const settings = () => JSON.parse(readFileSync(process.argv[2], "utf8")); // tests change the accounts
const { library, host, tls, key, client } = settings();
const { default: Provider } = await import(library);

const server = createServer(tls);
await new Promise((listening) => server.listen(0, host, listening));
const issuer = `https://${host}:${server.address().port}`;
const provider = new Provider(issuer, {
  clients: [client],
  jwks: { keys: [key] },
  cookies: { keys: ["for tests"] },
  pkce: { required: () => true },
  features: { deviceFlow: { enabled: true } },
  claims: { profile: ["preferred_username", "groups"], email: ["email"] },
  findAccount: (_, sub) => ({
    accountId: sub,
    claims: () => ({ sub, preferred_username: sub, groups: settings().groups[sub] ?? [] }),
  }),
});
provider.use(async (context, next) => {
  await next();
  // Its pages would load a font from the internet.
  if (typeof context.body === "string") context.body = context.body.replace(/@import url\([^)]*\);/g, "");
});
server.on("request", provider.callback());
process.stdin.on("end", () => process.exit()).resume();
console.log(issuer);
