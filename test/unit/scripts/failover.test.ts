import { describe, expect, test } from "bun:test";
import { runScript, type Setup } from "./sandbox.ts";

describe("flush-volumes.sh", () => {
  const zfs = `case "$*" in
    get*/unreadable | mount*/locked) exit 1 ;;
    get*/zvol) echo -; echo - ;;
    get*/mounted) echo yes; echo on ;;
    get*/replica) echo no; echo noauto ;;
    get*) echo no; echo on ;;
  esac`;
  const flush = (volumes: readonly string[], programs: Setup["programs"] = {}) => {
    const { status, calls } = runScript("storage/zfs/flush-volumes.sh", volumes, {
      programs: { zfs, zpool: "", sleep: "", ...programs },
    });
    return { status, calls: calls.filter((call) => !call.startsWith("zfs get")) };
  };

  test("mounts what may be mounted, and then syncs each pool once", () => {
    expect(flush(["b/data/mounted", "a/replica", "b/data/unmounted"])).toEqual({
      status: 0,
      calls: ["zfs mount b/data/unmounted", "zpool sync a b"],
    });
  });

  test("waits for the device of a zvol", () => {
    const sleep = "mkdir -p /dev/zvol/a; : >/dev/zvol/a/zvol";
    expect(flush(["a/zvol"], { sleep })).toEqual({ status: 0, calls: ["sleep 1", "zpool sync a"] });
  });

  test.each(["a/unreadable", "a/locked", "a/zvol"])("fails if the log of %s was not replayed", (volume) => {
    expect(flush([volume, "a/mounted"]).status).toBe(1);
  });

  test("fails if the sync fails", () => {
    expect(flush(["a/mounted"], { zpool: "exit 1" }).status).toBe(1);
  });
});

describe("stop-instance.sh", () => {
  const stop = (programs: Setup["programs"]) =>
    runScript("pve/guests/stop-instance.sh", ["100"], {
      programs: { pkill: "exit 1", pidwait: "", "lxc-info": "exit 1", "lxc-stop": "", ...programs },
    });

  test("signals the VM's process only if that is QEMU, and waits for its end", () => {
    expect(stop({ pkill: "" })).toMatchObject({
      stdout: "stopped\n",
      calls: [
        "pkill -F /run/qemu-server/100.pid -f ^/usr/bin/(kvm|qemu)",
        "pidwait -F /run/qemu-server/100.pid",
      ],
    });
  });

  test.each(["RUNNING", "FROZEN"])("stops a container that is %s", (state) => {
    const { stdout, calls } = stop({ "lxc-info": `echo ${state}` });
    expect([stdout, calls.at(-1)]).toEqual(["stopped\n", "lxc-stop --kill -n 100"]);
  });

  test.each([
    ["running", { pgrep: "echo 7" }, "qemu-server/lock-100.conf"],
    ["running", { "lxc-info": "echo RUNNING" }, "other"],
    ["starting", {}, "qemu-server/lock-100.conf"],
    ["starting", {}, "lxc/pve-config-100.lock"],
    ["", { flock: "" }, "lxc/pve-config-100.lock"],
    ["", {}, "other"],
  ])('with "spare", it only reports "%s" (%j, %s)', (state, programs, lock) => {
    const { stdout, calls } = runScript("pve/guests/stop-instance.sh", ["100", "spare"], {
      files: { [`run/lock/${lock}`]: "" },
      programs: {
        flock: "exit 1",
        pgrep: "exit 1",
        "lxc-info": "exit 1",
        pkill: "",
        "lxc-stop": "",
        ...programs,
      },
    });
    expect([stdout, calls.filter((call) => /^(?:pkill|lxc-stop)/.test(call))]).toEqual([`${state}\n`, []]);
  });

  test("fails if the container keeps running", () => {
    expect(stop({ "lxc-info": "echo RUNNING", "lxc-stop": "exit 1" })).toMatchObject({
      status: 1,
      stdout: "",
    });
  });

  test.each(["echo STOPPED", "exit 1"])("says nothing about a guest that does not run (%s)", (info) => {
    expect(stop({ "lxc-info": info })).toMatchObject({ status: 0, stdout: "" });
  });
});

describe("mount-disk.sh on ZFS", () => {
  const mount = (programs: Setup["programs"], since = "0") =>
    runScript("storage/mount-disk.sh", ["a/kept", "/run/saved/kept", since], {
      files: {
        "dev/zvol/a/kept": "",
        "dev/zvol/a/kept-part1": "ntfs",
        "dev/zvol/a/kept-part2": "swap",
        "mnt/kept/letter": "",
      },
      programs: {
        zfs: '[ "$1" != get ] || echo -',
        blkid: 'grep . "$6" || exit 2',
        mountpoint: "exit 1",
        mount: "",
        ...programs,
      },
    });

  test("protects a container's dataset before it mounts it, and lists only newer files", () => {
    const zfs = "case $4 in mounted) echo no ;; mountpoint) echo /mnt/kept ;; esac";
    const { stdout, calls } = mount({ zfs });
    expect(stdout).toBe("at /mnt/kept\nfile /mnt/kept/letter\n");
    expect(calls.slice(1, 3)).toEqual([
      "zfs set readonly=on setuid=off devices=off a/kept",
      "zfs mount a/kept",
    ]);
    expect(mount({ zfs }, "9999999999").stdout).toBe("at /mnt/kept\n");
  });

  test.each([
    ["No space left on device", true],
    ["encryption key not loaded", false],
  ])("after the error %p, moving the mount point out of the pool is %p", (error, isMoved) => {
    const { calls } = mount({ zfs: `case $1 in get) echo no ;; mount) echo ${error} >&2; exit 1 ;; esac` });
    expect(calls.some((call) => call.startsWith("zfs set mountpoint="))).toBe(isMoved);
  });

  test("mounts the known file systems of a zvol read-only", () => {
    const { stdout, calls } = mount({});
    expect(stdout).toBe("at /run/saved/kept-part1\n");
    expect(calls.filter((call) => call.startsWith("mount "))).toEqual([
      "mount -i -t ntfs3 -o ro,nosuid,nodev,noexec /dev/zvol/a/kept-part1 /run/saved/kept-part1",
    ]);
  });

  test.each(["mount", "mkdir"])("makes the zvol read-only again if %s fails", (program) => {
    const { stdout, calls } = mount({ [program]: "exit 1" });
    expect(stdout).not.toMatch(/^at /m);
    expect(calls.at(-1)).toBe("zfs set readonly=on a/kept");
  });
});

describe("unmount-saved.sh", () => {
  const files = { "run/kept-part1/letter": "", "run/kept2/letter": "" };
  const unmount = (umount: string) =>
    runScript("storage/zfs/unmount-saved.sh", ["/run/kept"], {
      files,
      programs: { mountpoint: '[ -e "$2/letter" ]', umount },
    });

  test("unmounts the partitions of this disk, and of no other", () => {
    const result = unmount('rm "$1/letter"');
    expect([result.status, result.files]).toEqual([0, { "run/kept2/letter": "" }]);
  });

  test("fails and deletes nothing while a file system is busy", () => {
    expect(unmount("exit 32")).toMatchObject({ status: 32, files });
  });
});
