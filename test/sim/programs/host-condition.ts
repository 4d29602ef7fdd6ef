import { FILE_SYSTEMS } from "../../../src/host/free-space.ts";
import { fileSystemOf } from "../large-files.ts";
import { Exit, type Program, type SimNode } from "../world.ts";

/* The probes of src/cluster/inspection/host-condition.ts that need more than a file. */

/** If a test writes this file, it is the certificate that pveproxy has loaded. */
export const LOADED_CERTIFICATE = "/sim/loaded-certificate";
/** Further lines of df, for file systems other than the root. */
export const OTHER_FILE_SYSTEMS = "/sim/file-systems";

function rootLine(node: SimNode): string {
  const { total, used, type, source } = fileSystemOf(node, "/var/.");
  return total === 0 ? "" : `${Math.round(total)} ${Math.round(total - used)} 0 0 ${type} / ${source}\n`;
}

export const overrides: Record<string, Program> = {
  systemctl({ node, args }) {
    if (args.join(" ") === "restart pveproxy") node.write(LOADED_CERTIFICATE, undefined);
    return undefined;
  },
  df: ({ node, args }) =>
    args[0] === FILE_SYSTEMS[1] ? rootLine(node) + (node.read(OTHER_FILE_SYSTEMS) ?? "") : undefined,
};

export const programs: Record<string, Program> = {
  "read-clock-error.pl": ({ node }) => (node.clockErrorMs === 0 ? "20000\n" : "16000000\n"),
  "read-web-certificate.sh"({ node }) {
    if (node.stopped.has("pveproxy")) throw new Exit("connect: Connection refused", 0);
    const stored = ["pveproxy-ssl.pem", "pve-ssl.pem"].map((name) => `/etc/pve/nodes/${node.name}/${name}`);
    return [LOADED_CERTIFICATE, ...stored].map((path) => node.read(path)).find(Boolean) ?? "";
  },
};
