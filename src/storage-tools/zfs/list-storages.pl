# Runs `zfs list` with these options, but only on the enabled ZFS storages, which pvestatd queries all day anyway.
# Any other pool may be on disks that sleep (docs/dev/facts/zfs.md#sleeping-disks).
use strict;
my $config = "";
if (open my $file, "<", "/etc/pve/storage.cfg") { $config = join "", <$file> }
elsif ($! != 2 || !-e "/etc/pve/.members") { exec "zfs", "list", @ARGV or exit 127 }
my @enabled = grep { !/^\s+disable(?:[ \t]+(?:1|on|yes|true))?\s*$/mi } $config =~ /^zfspool:.*\n(?:[ \t#].*\n?)*/mg;
my ($node) = readlink("/etc/pve/local") =~ m{([^/]+)\z};
@enabled = grep { !/^\s+nodes\s/m || /^\s+nodes\b.*[ \t,;]\Q$node\E(?![^\s,;])/m } @enabled if $node;
my @datasets = map { /^\s+pool[ \t]+(.*\S)/m } @enabled or exit;
my $wants_snapshots = grep { $_ eq "snapshot" } @ARGV;
# The quota of any parent can limit a storage.
sub with_parents { $_[0], $_[0] =~ m{(.+)/} ? with_parents("$1") : () }
@datasets = map { with_parents($_) } @datasets unless $wants_snapshots;

open my $zfs, "-|", "sh", "-c", 'exec zfs list "$@" 2>&1', "zfs", $wants_snapshots ? "-d2" : "-d1", @ARGV, "--", @datasets or die;
my @lines = <$zfs>;
close $zfs;
# A listing of all pools leaves these out without an error.
my @rest = grep { !/^cannot open .*: (?:dataset does not exist|pool I\/O is currently suspended)$/ } @lines;
exit($? >> 8 || 1) if $? && ($? != 256 || @rest == @lines || grep { /^cannot / } @rest);
print @rest;
