import type { Reader } from "./host.ts";
import { unix } from "./unix-text.ts";

/** The template from which Debian's cloud-init generates /etc/hosts. */
export const HOSTS_TEMPLATE = "/etc/cloud/templates/hosts.debian.tmpl";

/** Who writes /etc/hosts at each boot. */
type HostsManager =
  | { readonly kind: "nobody" }
  /** cloud-init renders its template. */
  | { readonly kind: "template"; readonly text: string }
  /** cloud-init writes the file in a way that no edit would survive. `message` names the setting. */
  | { readonly kind: "cloud-init"; readonly message: string };

/** Reads cloud-init's configuration, in which the instance's settings override those of the image. */
export async function readHostsManager(reader: Pick<Reader, "text" | "list">): Promise<HostsManager> {
  const names = await reader.list("/etc/cloud");
  if (names.length === 0 || names.includes("cloud-init.disabled")) return { kind: "nobody" };
  const dropIns = (await reader.list("/etc/cloud/cloud.cfg.d")).filter((name) => name.endsWith(".cfg"));
  const paths = [
    "/etc/cloud/cloud.cfg",
    ...dropIns.map((name) => `/etc/cloud/cloud.cfg.d/${name}`),
    "/var/lib/cloud/instance/cloud-config.txt",
  ];
  const texts = await Promise.all(paths.map((path) => reader.text(path)));
  const value = texts.flatMap((text) => managesHosts(text ?? "") ?? []).at(-1) ?? "false";
  if (["false", "no", "off", "0"].includes(value)) return { kind: "nobody" };
  const text = await reader.text(HOSTS_TEMPLATE);
  if (["true", "yes", "on", "1", "template"].includes(value) && text !== undefined) {
    return { kind: "template", text };
  }
  const missing = text === undefined ? `, and ${HOSTS_TEMPLATE} does not exist` : "";
  return { kind: "cloud-init", message: `manage_etc_hosts is ${value}${missing}` };
}

/** The value of manage_etc_hosts in lower case, or undefined if it is not set. */
export function managesHosts(text: string): string | undefined {
  return unix(/^manage_etc_hosts:[ \t]*["']?(\w+)/m)
    .exec(text)?.[1]
    ?.toLowerCase();
}
