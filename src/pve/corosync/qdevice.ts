import { type Argv, type Host, readBytes, type Writer } from "../../host/host.ts";
import { type Failure, runOrThrow } from "../../host/run.ts";

/** The directory with a node's QDevice certificates. */
export const QDEVICE_DIR = "/etc/corosync/qdevice";

const QNETD_STORE = "/etc/corosync/qnetd/nssdb";
const STORE = `${QDEVICE_DIR}/net/nssdb`;
const KEY = `${STORE}/qdevice-net-node.p12`;
const CERTUTIL = "corosync-qdevice-net-certutil";

/**
 * Creates one certificate for the cluster, has the QDevice host sign it, and installs it in a new store on each node,
 * which discards whatever a failed attempt has left. These are the commands that `pvecm qdevice setup` runs
 * (docs/facts/proxmox.md#third-vote). `failure` makes the error for a command that failed on the named host.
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
