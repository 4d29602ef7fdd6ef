import { UserError } from "../../errors.ts";
import { type Host, PROGRAM } from "../../host/host.ts";
import { type Journal, noJournal } from "../../host/log.ts";
import { orFail } from "../../host/run.ts";

/** `tailmox COMMAND --service`, which outlives reboots until its work is done. */
export interface Service {
  readonly unit: string;
  readonly command: string;
  readonly description: string;
}

function unitText({ command, description }: Service): string {
  return `# Written by tailmox ${command}. It removes itself when its work is done.
[Unit]
Description=${description} (tailmox ${command})
After=pve-cluster.service tailscaled.service zfs.target
ConditionPathExists=${PROGRAM}
StartLimitIntervalSec=0

[Service]
Type=exec
ExecStart=${PROGRAM} ${command} --service
Environment=HOME=/root
Restart=on-failure
RestartSec=10
Nice=10

[Install]
WantedBy=multi-user.target
`;
}

const UNITS = "/etc/systemd/system";

export async function startService(host: Host, service: Service): Promise<void> {
  const { unit } = service;
  await host.change({ what: `start ${unit}`, undo: `systemctl disable --now ${unit}` }, async (writer) => {
    await writer.write(`${UNITS}/${unit}`, unitText(service), 0o644);
    await must(writer, ["systemctl", "enable", "--quiet", unit]);
    await must(writer, ["sync", `${UNITS}/multi-user.target.wants`]);
    await must(writer, ["systemctl", "start", unit]);
  });
}

export async function stopService(host: Host, { unit }: Service): Promise<void> {
  await host.change({ what: `stop ${unit}`, undo: `systemctl start ${unit}` }, async (writer) => {
    if ((await writer.text(`${UNITS}/${unit}`)) !== undefined)
      await must(writer, ["systemctl", "stop", unit]);
  });
}

export async function removeService(host: Host, { unit, command }: Service): Promise<void> {
  await host.change({ what: `remove ${unit}`, undo: `tailmox ${command}` }, async (writer) => {
    await writer.run(["systemctl", "disable", "--quiet", "--no-reload", unit]);
    await writer.remove(`${UNITS}/${unit}`);
    await writer.run(["systemctl", "daemon-reload"]);
  });
}

/** For systemd's journal: each change, without those that a service repeats all day. */
export const serviceJournal: Journal = {
  ...noJournal,
  write({ event, host, what }) {
    if (event === "change" && !/^write |^sh -c |if it runs$/.test(String(what)))
      console.log(`${host}: ${what}`);
  },
};

const must = orFail(
  (command, likely) =>
    new UserError("E_COPY_FAILED", `${command} failed`, {
      likely,
      fix: "on the affected node: systemctl status 'tailmox-*'; then run the same command again",
    }),
);
