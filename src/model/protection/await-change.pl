# Written by tailmox. It takes the place of "sleep 2" in the loops of protect.sh, and skips the rounds in which none of
# their files has changed. pmxcfs has neither events nor one version for all files, so this compares its counters, and
# the size and time of the other files (docs/facts/proxmox.md#noticing-changes). It starts no program.
#
# Arguments: the most rounds to wait, what the previous call has printed, and the files and directories.
# If /etc/pve hangs for 10 s, it ends with SIGALRM.
use strict;
use Digest::MD5 qw(md5_hex);

my ($rounds, $previous, @paths) = @ARGV;

sub state_of {
  my ($path) = @_;
  return counters_in($path) if $path =~ m{/pve/\.\w+\z};
  my ($size, $time) = (lstat $path)[7, 9] or return "$path $!\n";
  return "$path $size $time\n" unless -d _;
  opendir(my $directory, $path) or return "$path $!\n";
  my @names = grep { !/^\.\.?\z/ } readdir $directory;
  # The counter "vmlist" covers the guests' configurations.
  @names = grep { !/^[1-9]\d*\.conf\z/ } @names if $path =~ m{/nodes/[^/]+/(?:qemu-server|lxc)\z};
  # These change all the time, and periods.pl does not copy them.
  return map { state_of($_) } grep { !m{/pve/(?:\.|priv/lock$|ha/(?:manager_status|crm_commands))|lrm_status|\.tmp\.\d+$} }
    map { "$path/$_" } sort @names;
}

sub counters_in {
  open(my $file, "<:unix", $_[0]) or return "$_[0] $!\n";
  my $text = "";
  1 while sysread $file, $text, 65536, length $text;
  return $text =~ s/"kvstore": \{.*//sr =~ s/"ha\/(?:manager_status|crm_commands)".*//gr;
}

my $now;
for (1 .. $rounds) {
  sleep 2;
  alarm 10;
  $now = md5_hex(map { state_of($_) } @paths);
  alarm 0;
  last if $now ne $previous;
}
# Each change gets a second round. A file's time is in whole seconds, and periods.pl acts on a node's return only then.
print $previous =~ /^(?:new-)?$now\z/ ? $now : "new-$now";
