import { type Argv, type Host, type Reader, readBytes, type Writer } from "../../host/host.ts";
import { concurrently, type Failure, runOrThrow } from "../../host/run.ts";
import { corosyncLines, linesOf, withQdevice } from "./conf.ts";

/** corosync-qnetd's port. */
export const QNETD_PORT = 5403;

/** The directory with a node's QDevice certificates. */
export const QDEVICE_DIR = "/etc/corosync/qdevice";

const QNETD_STORE = "/etc/corosync/qnetd/nssdb";
const STORE = `${QDEVICE_DIR}/net/nssdb`;
const KEY = `${STORE}/qdevice-net-node.p12`;
const CERTUTIL = "corosync-qdevice-net-certutil";

/**
 * Creates one certificate for the cluster, has the QDevice host sign it, and installs it in a new store on each node,
 * which discards whatever a failed attempt has left. These are the commands that `pvecm qdevice setup` runs
 * (docs/dev/facts/proxmox.md#third-vote). `failure` makes the error for a command that failed on the named host.
 */
export async function installQdeviceCertificates(
  { here, nodes, qnetd }: { here: Host; nodes: readonly Host[]; qnetd: Host },
  clusterName: string,
  failure: (host: string) => Failure,
): Promise<void> {
  const run = (writer: Writer, argv: Argv) =>
    runOrThrow(writer, argv, failure(writer.name), { timeoutMs: 60_000 });
  const undo = `rm -r ${QDEVICE_DIR}`;
  const certificateName = `cluster-${clusterName}.crt`;

  const authority = await readBytes(qnetd, `${QNETD_STORE}/qnetd-cacert.crt`);
  const createStore = async (writer: Writer) => {
    await run(writer, ["rm", "-r", "-f", "--", QDEVICE_DIR]);
    await writer.write(`${QDEVICE_DIR}/net/qnetd-cacert.crt`, authority, 0o600);
    await run(writer, [CERTUTIL, "-i", "-c", `${QDEVICE_DIR}/net/qnetd-cacert.crt`]);
  };
  await Promise.all(
    nodes.map((node) => node.change({ what: "create a new certificate store", undo }, createStore)),
  );

  const sign = (request: Uint8Array) =>
    qnetd.change({ what: `sign the certificate of "${clusterName}"`, undo: "nothing" }, async (writer) => {
      const file = `${QNETD_STORE}/tailmox-${clusterName}.crq`;
      await writer.write(file, request, 0o600);
      await run(writer, ["corosync-qnetd-certutil", "-s", "-c", file, "-n", clusterName]);
      await writer.remove(file);
      return readBytes(qnetd, `${QNETD_STORE}/${certificateName}`);
    });
  const key = await here.change({ what: "create the cluster's certificate", undo }, async (writer) => {
    await run(writer, [CERTUTIL, "-r", "-n", clusterName]);
    const certificate = await sign(await readBytes(here, `${STORE}/qdevice-net-node.crq`));
    await writer.write(`${STORE}/${certificateName}`, certificate, 0o600);
    await run(writer, [CERTUTIL, "-M", "-c", `${STORE}/${certificateName}`]);
    return readBytes(here, KEY);
  });

  const importKey = async (writer: Writer) => {
    await writer.write(KEY, key, 0o600);
    await run(writer, [CERTUTIL, "-m", "-c", KEY]);
  };
  const others = nodes.filter(({ name }) => name !== here.name);
  await Promise.all(
    others.map((node) => node.change({ what: "import the cluster's certificate", undo }, importKey)),
  );
}

export async function hasQdeviceStore(node: Reader): Promise<boolean> {
  return (await node.list(STORE)).length > 0;
}

/** All nodes use the same certificate, so a node that has no store gets a copy of another node's. */
export async function copyQdeviceStore(
  nodes: readonly Host[],
  failure: (host: string) => Failure,
): Promise<void> {
  const has = await Promise.all(nodes.map(hasQdeviceStore));
  const source = nodes[has.indexOf(true)];
  const lacking = nodes.filter((_, index) => !has[index]);
  if (!source || lacking.length === 0) return;
  // One file after the other, because sshd allows only ten sessions on a connection.
  const files = new Map<string, Uint8Array>();
  for (const name of await source.list(STORE)) files.set(name, await readBytes(source, `${STORE}/${name}`));
  const change = { what: `copy the QDevice certificates of ${source.name}`, undo: `rm -r ${QDEVICE_DIR}` };
  await concurrently(lacking, (node) =>
    node.change(change, async (writer) => {
      // The rename ensures that a store is either complete or absent.
      for (const [name, bytes] of files) await writer.write(`${STORE}.new/${name}`, bytes, 0o600);
      await runOrThrow(writer, ["mv", "-T", "--", `${STORE}.new`, STORE], failure(node.name));
    }),
  );
}

/** Returns the `device` section of a corosync.conf with its braces, or "". Throws as `corosyncLines` does. */
export function qdeviceSection(conf: string): string {
  const lines = corosyncLines(conf);
  const device = lines
    .flatMap((line) => (line.kind === "opens" ? line.section : []))
    .find(({ name, parent }) => name === "device" && parent?.name === "quorum");
  return linesOf(lines, device)
    .map(({ text }) => text)
    .join("");
}

/** Like `withQdevice`, but with a section that `qdeviceSection` has returned earlier. */
export function withQdeviceSection(conf: string, address: string, section: string): string {
  const standard = withQdevice(conf, address);
  const edited = standard.replace(qdeviceSection(standard), () => section);
  // This throws if the record was edited into something that corosync would not read.
  corosyncLines(edited);
  return edited;
}
