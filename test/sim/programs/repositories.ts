import { Exit, type Program, type SimNode } from "../world.ts";

/* Proxmox's API for apt's sources and the subscription (docs/dev/facts/proxmox.md#package-repositories). */

export interface Repository {
  readonly path: string;
  readonly uri: string;
  readonly component: string;
  isEnabled: boolean;
}

interface Sources {
  readonly subscription: string;
  readonly all: Repository[];
  /** The files that Proxmox cannot parse, or whose names it does not accept. */
  readonly unreadable?: readonly string[];
}

const FILE = "/etc/apt/simulated-sources.json";
const FOLDER = "/etc/apt/sources.list.d";
const ENTERPRISE = "https://enterprise.proxmox.com/debian";

/** Version 8 has files of the type "list". */
export function asInstalled(type: "list" | "sources"): Repository[] {
  return [
    { path: "/etc/apt/sources.list", uri: "http://deb.debian.org/debian", component: "main" },
    { path: `${FOLDER}/ceph.${type}`, uri: `${ENTERPRISE}/ceph-squid`, component: "enterprise" },
    { path: `${FOLDER}/pve-enterprise.${type}`, uri: `${ENTERPRISE}/pve`, component: "pve-enterprise" },
  ].map((one) => ({ ...one, isEnabled: true }));
}

export function giveSources(node: SimNode, sources: Sources): void {
  node.write(FILE, JSON.stringify(sources));
}

function sourcesOf(node: SimNode): Sources {
  const text = node.read(FILE);
  return text === undefined ? { subscription: "notfound", all: asInstalled("sources") } : JSON.parse(text);
}

export function enabledComponents(node: SimNode): string[] {
  return sourcesOf(node).all.flatMap(({ isEnabled, component }) => (isEnabled ? component : []));
}

export const overrides: Record<string, Program> = {
  "list-updates.sh"({ node }) {
    if (node.read(FILE) === undefined) return undefined;
    const { subscription, all } = sourcesOf(node);
    const refusing = all.find(({ isEnabled, uri }) => isEnabled && uri.startsWith(ENTERPRISE));
    if (refusing && subscription !== "active") throw new Exit(`E: Failed to fetch ${refusing.uri}  401`);
    return enabledComponents(node).some((name) => name.startsWith("pve")) ? undefined : "";
  },
  pvesh({ node, args: [method, path, ...rest] }) {
    if (!["subscription", "apt/repositories"].some((end) => path === `/nodes/${node.name}/${end}`))
      return undefined;
    const { subscription, all, unreadable = [] } = sourcesOf(node);
    if (path?.endsWith("subscription")) return JSON.stringify({ status: subscription });
    const readable = all.filter((one) => !unreadable.includes(one.path));
    const files = Map.groupBy(readable, (one) => one.path);
    const digest = Bun.SHA256.hash(JSON.stringify(readable), "hex");
    if (method === "get")
      return JSON.stringify({
        digest,
        errors: unreadable.map((file) => ({
          path: file,
          error: "check for repository 2 - missing package type(s)",
        })),
        files: [...files].map(([file, own]) => ({
          path: file,
          repositories: own.map(({ uri, component, isEnabled }) => ({
            ...{ Types: ["deb"], URIs: [uri], Components: [component] },
            Enabled: Number(isEnabled),
          })),
        })),
      });
    const option = (flag: string) => (rest.includes(flag) ? rest[rest.indexOf(flag) + 1] : undefined);
    if ((option("--digest") ?? digest) !== digest) throw new Exit("detected modified configuration");
    if (method === "create") {
      const found = files.get(option("--path") ?? "")?.[Number(option("--index"))];
      if (!found) throw new Exit("invalid path or index");
      found.isEnabled = option("--enabled") !== "0";
    } else if (method === "set" && option("--handle") === "no-subscription") {
      const uri = "http://download.proxmox.com/debian/pve";
      all.push({ path: `${FOLDER}/proxmox.sources`, uri, component: "pve-no-subscription", isEnabled: true });
    } else throw new Exit("400 Parameter verification failed.");
    giveSources(node, { subscription, all, unreadable });
    return "";
  },
};
