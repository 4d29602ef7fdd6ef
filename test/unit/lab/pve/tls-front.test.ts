import { expect, test } from "bun:test";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { connect } from "node:tls";
import { tlsFront } from "../../../../lab/pve/http/tls-front.ts";
import { runOk } from "../../../../scripts/run-ok.ts";

const PORT = 18_006;

test("after a reload the old certificate is presented beside the new one, then the new one alone", async () => {
  const front = tlsFront((_, response) => response.end(), 2_000);
  await front.present(await certificateOf("old"));
  await front.listen(PORT, "127.0.0.1");
  expect([await presented(), await presented()]).toEqual(["old", "old"]);
  await front.present(await certificateOf("new"));
  expect([await presented(), await presented(), await presented()]).toEqual(["old", "new", "old"]);
  await Bun.sleep(2_100);
  expect([await presented(), await presented()]).toEqual(["new", "new"]);
}, 300_000);

async function certificateOf(name: string): Promise<{ cert: string; key: string }> {
  const folder = await mkdtemp(join(tmpdir(), "tls-front-"));
  const key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", "key"];
  const cert = await runOk(["openssl", "req", "-x509", ...key, "-subj", `/CN=${name}`], { cwd: folder });
  const made = { cert, key: await Bun.file(join(folder, "key")).text() };
  await rm(folder, { recursive: true });
  return made;
}

async function presented(): Promise<string | undefined> {
  const socket = connect({ port: PORT, host: "127.0.0.1", rejectUnauthorized: false });
  await new Promise((resolve, reject) => socket.once("secureConnect", resolve).once("error", reject));
  const { subject } = socket.getPeerCertificate();
  socket.destroy();
  return [subject.CN].flat()[0];
}
