import { expect, test } from "bun:test";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { runOk } from "../../../scripts/run-ok.ts";
import { type TlsAnswer, tryTls, untilSteady } from "../../../src/host/tls.ts";
import { webhook } from "../../../src/monitor/notify.ts";
import { openControlPlane } from "../../../src/tailnet/api/open.ts";
import { parseCredential } from "../../../src/tailnet/keys.ts";

const NEW: TlsAnswer = { kind: "verified", validTo: new Date("2027-01-01") };
const OLD: TlsAnswer = { kind: "not verified", reason: "self-signed certificate in certificate chain" };

/** What came in the end, and after how many connections; the last answer is given for ever. */
async function settled(answers: readonly TlsAnswer[], ms: number) {
  let asked = 0;
  const ask = async () => answers[asked++] ?? answers.at(-1) ?? OLD;
  return { answer: await untilSteady(ask, { ms, everyMs: 1 }), asked };
}

test("a server that was just reloaded is asked until its old workers are gone", async () => {
  const mixed = [NEW, OLD, NEW, NEW, OLD, NEW];
  expect(await settled(mixed, 10_000)).toEqual({ answer: NEW, asked: 9 });
});

test("a server that keeps presenting another certificate is reported after a bounded time", async () => {
  expect((await settled([OLD], 20)).answer).toBe(OLD);
  const half = Array.from({ length: 10_000 }, (_, index) => (index % 2 === 0 ? OLD : NEW));
  expect((await settled(half, 20)).answer).toBe(OLD);
});

test("every TLS client for self-hosted servers trusts this host's CA certificates", async () => {
  const folder = await mkdtemp(join(tmpdir(), "authority-"));
  const key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", "key"];
  const names = ["-subj", "/CN=own", "-addext", "subjectAltName=IP:127.0.0.1,DNS:own"];
  await runOk(["openssl", "req", "-x509", ...key, ...names, "-out", "cert"], { cwd: folder });
  const [cert, secret] = await Promise.all(
    ["cert", "key"].map((name) => Bun.file(join(folder, name)).text()),
  );
  const server = Bun.serve({
    hostname: "127.0.0.1",
    port: 0,
    tls: { cert, key: secret },
    fetch: () => Response.json({ status: "pass" }),
  });
  const url = `https://127.0.0.1:${server.port}`;
  const tell = () => webhook(url).send({ title: "", text: "", level: "good" });
  const open = () => openControlPlane(url, parseCredential("hskey-api-x"));
  const tls = () => tryTls({ address: "127.0.0.1", port: server.port ?? 0, name: "own" });
  try {
    await expect(tell()).rejects.toThrow("the connection failed");
    await expect(open()).rejects.toMatchObject({ code: "E_API_UNREACHABLE" });
    expect((await tls()).kind).toBe("not verified");
    process.env.SSL_CERT_FILE = join(folder, "cert");
    await tell();
    expect((await open()).kind).toBe("headscale");
    expect((await tls()).kind).toBe("verified");
  } finally {
    delete process.env.SSL_CERT_FILE;
    await server.stop(true);
    await rm(folder, { recursive: true });
  }
});
