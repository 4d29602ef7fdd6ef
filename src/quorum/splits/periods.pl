# Written by tailmox. While nodes are missing, this keeps copies of /etc/pve where pmxcfs cannot replace them. protect.sh
# runs it within 2 s of any change. It changes nothing in /etc/pve but its own marks. See: tailmox help recovery
#
# A period begins when this node has quorum without some node, and ends when another one goes missing. It consists of:
#
#   /etc/pve/priv/tailmox-period-ID    an empty mark. A database without it lacks the changes of the period too.
#   /var/lib/tailmox/periods/ID.base   /etc/pve at its start
#   /var/lib/tailmox/periods/ID.last   the last /etc/pve that had the mark, if anything has changed
#   /var/lib/tailmox/periods/ID.met    the mark was lost when this side met another one
#   /var/lib/tailmox/periods/ID.ask    only the owner may put it back, for example because config.db was replaced by hand
#
# The marks of the periods that are over become lines of /etc/pve/priv/tailmox-period-NODE_ended. A node whose root file
# system is rolled back finds their copies again, and must not take them for lost.
#
# A copy is the line "nodes NAME...", and a line "HEX PATH" for each file. The argument "anew" ends the open period.
use strict;

# The tests run this script against a directory of their own.
my $root = $ENV{TAILMOX_ROOT} // "";
my ($pve, $kept, $run) = map { "$root/$_" } qw(etc/pve var/lib/tailmox/periods run/tailmox);
my $MARK = "priv/tailmox-period-";
# await-change.pl must ignore no file that is copied.
my $VOLATILE = qr{^\.|^priv/lock$|lrm_status|^ha/(?:manager_status|crm_commands)|\.tmp\.\d+$|\n};

sub text_of {
  open(my $file, "<", $_[0]) or return undef;
  local $/;
  return scalar <$file>;
}

sub names_in {
  opendir(my $directory, $_[0]) or return;
  return sort grep { !/^\.\.?$/ } readdir $directory;
}

sub flush { system("sync", @_) == 0 or die "sync @_ failed\n" }

sub save {
  my ($path, $text) = @_;
  my $file;
  open($file, ">", "$path.new") and print $file $text and close $file or die "$path: $!\n";
  my $is_kept = index($path, $kept) == 0;
  flush("$path.new") if $is_kept;
  rename("$path.new", $path) or die "$path: $!\n";
  flush($kept) if $is_kept;
}

# The exit status 75 means that /etc/pve is changing or absent. A copy without an unreadable file would delete that file.
sub try_later { exit 75 }

sub files_below {
  my ($prefix) = @_;
  opendir(my $directory, "$pve/$prefix") or try_later;
  return join "", map {
    lstat("$pve/$_") or try_later;
    -l _ ? () : -d _ ? files_below("$_/") : unpack("H*", text_of("$pve/$_") // try_later) . " $_\n";
  } grep { !/$VOLATILE/ } map { "$prefix$_" } sort grep { !/^\.\.?$/ } readdir $directory;
}

sub without_marks { $_[0] =~ s/^(?:nodes | \Q$MARK\E).*\n//gmr }
sub guests_in { join " ", $_[0] =~ m{ (nodes/[^/]+/(?:qemu-server|lxc)/\d+)\.conf$}gm }
sub periods { map { /^(.+)\.base$/ } names_in($kept) }
sub marks { map { "priv/$_" =~ /^\Q$MARK\E(.+)$/ } names_in("$pve/priv") }

# The copies go first, because without their mark they would count as lost.
sub forget {
  my ($id) = @_;
  flush($kept) if unlink("$kept/$id.last");
  unlink map { "$kept/$id.$_" } qw(met ask base);
}

umask 077;
mkdir $run;
open(my $lock, ">>", "$run/periods.lock") or die "$run: $!\n";
flock($lock, 2) or die "$run/periods.lock: $!\n";

# A copy that has failed or was interrupted must not make a full disk worse. The lock rules out one that is under way.
sub discard_unfinished { unlink map { "$kept/$_" } grep { /\.new$/ } names_in($kept) }
discard_unfinished;
$SIG{__DIE__} = \&discard_unfinished;

my $members = text_of("$pve/.members") // try_later;
if ($members !~ /^"cluster":/m) {
  exit if -e "$root/etc/corosync/corosync.conf";
  # What happened in one cluster must never be put back into another.
  forget($_) for periods;
  unlink map { "$kept/set-aside/$_" } names_in("$kept/set-aside");
  rmdir "$kept/set-aside";
  unlink("$run/pve-view", "$run/lost-period", map { "$pve/$MARK$_" } marks);
  exit;
}
my ($self) = $members =~ /^"nodename": *"([^"]+)"/m or try_later;
my %is_online = $members =~ /^ *"([^"]+)": *\{ *"id":.*"online": *(\d)/gm;
my @online = sort grep { $is_online{$_} } keys %is_online;
my $is_quorate = $members =~ /^"cluster":.*"quorate": *1/m;
my $is_complete = $is_quorate && @online == keys %is_online;

my ($started) = (text_of("$pve/.version") // "") =~ /"starttime": *(\d+)/;

# The previous round's open period or "-", the start time of its pmxcfs, its nodes, and its files.
my $previous = text_of("$run/pve-view") // "";
my ($open, $was_started, $nodes, $before) = $previous =~ m{\A([^\s/]+)/?(\d*) (.*)\n((?s).*)};
my %was_online = map { $_ => 1 } split " ", $nodes;
my $has_grown = grep { !$was_online{$_} } @online;
my $has_shrunk = grep { !$is_online{$_} } keys %was_online;

# A write succeeds only once pmxcfs has chosen between this database and those of the nodes that have just arrived.
sub await_sync { utime(undef, undef, "$pve/nodes/$self") or try_later }
await_sync if $has_grown && $is_quorate && !$is_complete;

my $files = files_below("");
$files eq $before or $files eq files_below("") or try_later;
text_of("$pve/.members") eq $members or try_later;
my %is_marked = map { $_ => 1 } $files =~ /^ \Q$MARK\E(.+)$/gm;
my $is_replaced = $has_grown || grep { $_ ne "-" && !$is_marked{$_} } $open, $before =~ /^ \Q$MARK\E(\Q$self\E_.+)$/gm;

sub update_last {
  my $last = text_of("$kept/$open.last");
  my $copy = "nodes @online\n$files";
  my $is_same = defined $last ? $last eq $copy : without_marks(text_of("$kept/$open.base")) eq without_marks($copy);
  return if $is_same;
  save("$kept/$open.last", $copy);
  # Otherwise a power failure could leave a database that has the mark, but not the changes for which it stands.
  flush("--file-system", "$root/var/lib/pve-cluster");
}

$open = "-" if $ARGV[0] eq "anew" || $has_shrunk || $is_complete || !$is_marked{$open} || !-e "$kept/$open.base";

# This comes first, so that nothing piles up while a full disk ends each round early.
my $is_settled = $is_complete && !$has_grown;
my $must_retry;
my $ENDED = "$MARK${self}_ended";
my @ended = split " ", pack("H*", $files =~ /^(\w+) \Q$ENDED\E$/m);
for my $id (grep { $_ ne $open } periods) {
  if (-e "$kept/$id.last" && !grep { $_ eq $id } @ended) {
    # With all nodes present, a mark that can be written is in the only database that there is.
    next unless $is_settled && $is_marked{$id};
    $must_retry = 1, next unless utime(undef, undef, "$pve/$MARK$id");
    push @ended, $id;
    shift @ended while @ended > 1000;
    save("$pve/$ENDED", join "", map { "$_\n" } @ended);
  }
  forget($id);
}
unlink map { "$pve/$MARK$_" } grep { /^(.+)_ended$/ && !exists $is_online{$1} } marks if $is_settled;
for my $id ($is_quorate ? keys %is_marked : ()) {
  my ($node) = split /_/, $id;
  next unless $node eq $self ? !-e "$kept/$id.base" : $is_settled && !exists $is_online{$node};
  $files =~ s/^ \Q$MARK$id\E\n//m if unlink("$pve/$MARK$id");
}

# Only the owner can have replaced a database that lacks a mark after a restart of pmxcfs, with no other side in sight.
unlink map { "$kept/$_.met" } keys %is_marked;
if (my @lost = grep { !$is_marked{$_} && !-e "$kept/$_.met" && !-e "$kept/$_.ask" } periods) {
  my ($side) = text_of("$kept/$lost[-1].last") =~ /\Anodes(.*)/;
  my $is_restarted = $previous eq "" || $started ne $was_started;
  my $has_met = !$is_restarted || grep { index("$side ", " $_ ") < 0 } @online;
  save("$kept/$_." . ($has_met ? "met" : "ask"), "") for @lost;
}

if ($open eq "-" && $is_quorate && !$is_complete) {
  my ($highest) = sort { $b <=> $a } map { /_(\d+)_/ } periods;
  $open = sprintf("%s_%06d_%08x", $self, $highest + 1, rand 2**32);
  open(my $mark, ">", "$pve/$MARK$open") or try_later;
  close $mark;
  $is_marked{$open} = 1;
  flush("--file-system", "$root/var/lib/pve-cluster");
  mkdir $kept;
  # Writes wait while corosync finds out that a node is gone, so the previous round has seen the state at the split.
  save("$kept/$open.base", "nodes @online\n" . ($is_replaced ? $files : $before));
}
update_last if $open ne "-";

my $view = "$open/$started @online\n$files";
save("$run/pve-view", $view) if $view ne $previous;
if (grep { !$is_marked{$_} } periods) { save("$run/lost-period", "") } else { unlink("$run/lost-period") }

# Proxmox does not flush a migration. After a power failure, the old node would start the guest again.
flush("--file-system", "$root/var/lib/pve-cluster") if $files ne $before && guests_in($files) ne guests_in($before);
try_later if $must_retry;
