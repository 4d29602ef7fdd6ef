# Written by tailmox. It takes the place of "sleep 2" in the loops of protect.sh, and skips the rounds in which none of
# their files has changed. pmxcfs has neither events nor one version for all files, so this compares its counters, and
# the size and time of the other files (docs/dev/facts/proxmox.md#noticing-changes). It starts no program.
#
# Arguments: the most rounds to wait, what the previous call has printed, and the files and directories.
# If /etc/pve hangs for 10 s, it ends with SIGALRM.
use strict;
use Digest::MD5 qw(md5_hex);

my ($rounds, $previous, @watched) = @ARGV;
my ($pve) = grep { m{/etc/pve\z} } @watched;
# Proxmox depends on this module.
my $can_count = $pve && eval { require Filesys::Df };
# These change all the time, and periods.pl does not copy them.
my $VOLATILE = qr{/pve/(?:priv/lock/|ha/(?:manager_status|crm_commands))|lrm_status|\.tmp\.\d+$};
my $GENERATED = qr{/pve/\.\w+\z};
# The counter "vmlist" covers these.
my $GUEST = qr{/nodes/[^/]+/(?:qemu-server|lxc)/[1-9]\d*\.conf\z};

sub paths_below {
  my ($path) = @_;
  lstat($path) && -d _ && opendir(my $directory, $path) or return $path;
  return $path, map { paths_below($_) } grep { !m{/\.\.?\z|$GENERATED|$GUEST} } map { "$path/$_" } sort readdir $directory;
}

sub state_of {
  my ($path) = @_;
  return counters_in($path) if $path =~ $GENERATED;
  my ($size, $time) = (lstat $path)[7, 9] or return "$path $!\n";
  return $path =~ $VOLATILE || -d _ && $path =~ m{/etc/pve\b} ? "$path\n" : "$path $size $time\n";
}

sub counters_in {
  open(my $file, "<:unix", $_[0]) or return "$_[0] $!\n";
  my $text = "";
  1 while sysread $file, $text, 65536, length $text;
  return $text =~ s/"kvstore": \{.*//sr =~ s/"ha\/(?:manager_status|crm_commands)".*//gr;
}

sub count_files { $can_count && (Filesys::Df::df($pve) // {})->{fused} }

my ($log_header, $log_offset, $quiet_rounds, %known_rows);

# Returns false only if the database's log is in use, and shows nothing but the status that HA writes all the time.
sub may_be_written {
  open(my $log, "<:unix", $pve =~ s{/etc/pve\z}{/var/lib/pve-cluster/config.db-wal}r) or return 1;
  sysread($log, my $header, 32) == 32 or return 1;
  my ($format, $page_size, $salt) = unpack "x4 N N x4 a8", $header;
  return 1 if $format != 3007000;
  my $is_new_log = $header ne $log_header;
  ($log_header, $log_offset) = ($header, 32) if $is_new_log;
  my ($frames, $frame_size, %pages) = (0, 24 + $page_size);
  sysseek $log, $log_offset, 0;
  while (sysread($log, my $frame, $frame_size) == $frame_size) {
    last if substr($frame, 8, 8) ne $salt;
    $pages{ unpack "N", $frame } = substr $frame, 24;
    $frames++;
  }
  # The last frame may have been half written, so it is read again.
  $log_offset += ($frames - 1) * $frame_size if $frames;
  $quiet_rounds = $frames > 1 ? 0 : $quiet_rounds + 1;
  my $new_rows = eval { grep { !/__version__|lrm_status/ && !$known_rows{$_}++ } map { rows_in($_) } values %pages } // 1;
  return $is_new_log || $new_rows || $quiet_rounds > 5;
}

# The beginning of each row on a page of SQLite, up to the file's name. It includes the version.
sub rows_in {
  my ($page) = @_;
  my ($type, $count) = unpack "C x2 n", $page;
  return if $type != 13;
  return map { my ($size, $inode, $row) = unpack "x$_ w w a48", $page; "$inode " . substr $row, 0, $size } unpack "x8 n$count", $page;
}

my ($digest, $count, $was_written, %states);
for (1 .. $rounds) {
  alarm 0;
  sleep 2;
  alarm 10;
  my $is_written = !$can_count || may_be_written;
  # The kernel may show a file's old size and time for another second.
  my @suspects = grep { $is_written || $was_written || !m{/etc/pve(?!/\.)} } keys %states;
  $was_written = $is_written;
  # Listing the directories costs the most. No file is new if their number is the same, and all known ones are there.
  next if $count && $count == count_files() && !grep { state_of($_) ne $states{$_} } @suspects;
  $count = count_files;
  %states = map { $_ => state_of($_) } map { paths_below($_) } @watched;
  $count = 0 if $count != count_files;
  $digest = md5_hex(@states{ grep { !/$VOLATILE/ } sort keys %states });
  last if $digest ne $previous;
}
# Each change gets a second round. A file's time is in whole seconds, and periods.pl acts on a node's return only then.
print $previous =~ /^(?:new-)?$digest\z/ ? $digest : "new-$digest";
