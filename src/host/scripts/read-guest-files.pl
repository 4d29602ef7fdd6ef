use strict;
sub text { open my $file, "<", shift or return ""; local $/; <$file> // "" }
sub names { opendir my $directory, shift or return; readdir $directory }
-e "/etc/pve/.vmlist" or exit 1;

my (%storages, $storage);
for (split /\n/, text("/etc/pve/storage.cfg")) {
  $storage = $storages{$2} = { type => $1 } if /^(\w+):\s*(\S+)/;
  $storage->{$1} = $2 if /^\s+(path|content-dirs)\s+(.*\S)/;
}
$storages{local} //= { path => "/var/lib/vz" };

sub path_of {
  my ($id, $name) = shift =~ m{^([\w.-]+):(.+/.+)} or return;
  my $storage = $storages{$id} or return;
  my $isMounted = $storage->{type} =~ /^(?:nfs|cifs|cephfs|glusterfs)$/;
  my $root = $storage->{path} // ($isMounted ? "/mnt/pve/$id" : return);
  my %below = (iso => "template/iso", snippets => "snippets", images => "images");
  %below = (%below, ($storage->{"content-dirs"} // "") =~ m{(\w+)=/?([^,]+)}g);
  return ($root, "$root/$below{$1}/$2") if $name =~ m{^(iso|snippets)/(.+)};
  return ($root, "$root/$below{images}/$1") if $storage->{type} ne "btrfs" && $name =~ m{(\d+/[^/]+)$};
  return;
}

my @lines = (@ARGV, split /\n/, text("/etc/pve/mapping/directory.cfg"));
for my $directory (map { ("/etc/pve/nodes/$_/qemu-server", "/etc/pve/nodes/$_/lxc") } names "/etc/pve/nodes") {
  push @lines, split /\n/, text("$directory/$_") for grep { /^\d+\.conf$/ } names $directory;
}
my %groups;
for (@lines) {
  # Command lines may hold secrets, and the names that are printed reach the other nodes' monitors.
  my $isCommand = /^(?:args|lxc\.)/;
  s/^(lxc\.hook[\w.-]*\s*[:=]\s*\S+).*/$1/;
  s/\b(?:data|osk|password|secret|string|value)=[^\s,]*//g if /^args:/;
  s/^(?:(?:ide|sata|scsi|virtio|efidisk|tpmstate|mp|dev|serial|parallel|hostpci)\d+|cdrom|rootfs|vmstate|hookscript|cicustom|args|lxc\.(?:mount|hook|include|seccomp)[\w.-]*|\s+map)\s*[:= ]\s*// or next;
  s/\bmp=[^,]*//;
  s{\bromfile=}{/usr/share/kvm/};
  for my $name (split($isCommand ? qr/\s/ : qr/[,=]/), split(/[\s,="']/)) {
    my ($root, $path) = $name =~ m{^(/[^/]*(?:/[^/]+)?)} ? ($1, $name) : path_of($name) or next;
    $groups{$root}{$name} = $path;
  }
}

# A network file system can block for good. Each top directory has its own process, and nobody waits for it.
pipe my $results, my $in or die;
for my $group (values %groups) {
  next if fork // die;
  open STDOUT, ">&", $in;
  open STDERR, ">", "/dev/null";
  $| = 1;
  alarm 5;
  while (my ($name, $path) = each %$group) {
    my $exists = stat $path;
    # Any error other than ENOENT and ENOTDIR leaves the question open.
    next if !$exists && $! != 2 && $! != 20;
    my $kind = !$exists ? "absent" : -d _ ? "directory" : !-f _ ? "device" : -x _ ? "executable" : "file";
    # A directory is empty if it has no third entry besides "." and "..".
    if ($kind eq "directory" && opendir my $directory, $path) {
      $kind = "empty" if !defined((map { scalar readdir $directory } 1 .. 3)[2]);
    }
    my $digest = "-";
    if ($name =~ m{^[\w.-]+:snippets/} && $kind =~ /file|executable/) {
      require Digest::SHA;
      $digest = Digest::SHA::sha256_hex(text($path));
    }
    print "$kind $digest $name\n";
  }
  exit;
}
close $in;
$| = 1;
$SIG{ALRM} = sub { exit };
alarm 6;
print while <$results>;
