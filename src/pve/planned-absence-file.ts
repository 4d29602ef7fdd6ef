/** In /etc/pve, so that every member knows it: the hosts that may be off (`tailmox away`). */
export const PLANNED_ABSENCE_FILE = "/etc/pve/tailmox-spare-hosts";

interface SpareHost {
  /** By this and not by its name: a host that is installed anew is another one, and missed again. */
  readonly link0: string;
  /** For people. */
  readonly name: string;
  /** It was seen to have the service that fetches the newest corosync.conf at boot. */
  readonly catchesUp: boolean;
}

const CATCHES_UP = "catches-up";

export function parsePlannedAbsence(text: string): SpareHost[] {
  return text.split("\n").flatMap((line) => {
    const [link0, name = "", word] = line.trim().split(/\s+/);
    return link0 ? { link0, name, catchesUp: word === CATCHES_UP } : [];
  });
}

export function formatPlannedAbsenceFile(hosts: readonly SpareHost[]): string {
  return hosts
    .map(({ link0, name, catchesUp }) => `${link0} ${name}${catchesUp ? ` ${CATCHES_UP}` : ""}\n`)
    .join("");
}
