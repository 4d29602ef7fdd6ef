import { expect, test } from "bun:test";
import { runScript } from "./sandbox.ts";

/** A file has the time of its last update, and then a line of "STEP TIME MEM" for each row. */
const RRDS = `
sub lines { open my $f, '<', shift; map { [split] } <$f> }
sub RRDs::last { my ($first) = lines(shift); $first && $first->[0] }
sub RRDs::fetch {
    my ($path, undef, %option) = @_;
    die "rrdcached would write the file" if $option{'--daemon'};
    my (undef, @rows) = lines($path);
    @rows = grep { $_->[0] == $option{-r} && $_->[1] > $option{-s} && $_->[1] <= $option{-e} } @rows;
    (0, 0, [qw(maxmem mem)], [map { [9999, $_->[2]] } @rows]);
}
1;`;

test("a guest has used what it did in its busiest half hour of the day before its last update", () => {
  const db = "var/lib/rrdcached/db";
  const files = {
    "perl/RRDs.pm": RRDS,
    [`${db}/pve-vm-9.0/100`]: "180000\n1800 1800 5000\n1800 100800 900.4\n1800 178200 300\n60 179940 6000\n",
    [`${db}/pve-vm-9.0/101`]: "180000\n1800 178200\n60 179940 200\n",
    [`${db}/pve-vm-9.0/102`]: "180000\n1800 178200\n",
    [`${db}/pve-vm-9.0/103`]: "",
    [`${db}/pve2-vm/100`]: "3600\n1800 1800 1\n",
    [`${db}/pve2-vm/104`]: "3600\n1800 1800 800\n",
    [`${db}/pve2-vm/105.old`]: "3600\n1800 1800 800\n",
  };
  expect(runScript("host/scripts/read-memory-use.pl", [], { files })).toMatchObject({
    status: 0,
    stdout: "100 900\n101 200\n104 800\n",
  });
});
