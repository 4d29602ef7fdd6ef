# Written by tailmox. Proxmox cannot free a volume that has a hold or a clone, or that is being sent, and `pct restore`
# then deletes the container. Nor can it roll back past a snapshot of ours. This script takes those things off a guest's
# volumes just before Proxmox would fail at them, and afterwards protects the volumes that are left again.
# See: tailmox help restore
#
# Polling would come too late. Proxmox opens a storage's lock file before it allocates or frees a volume, and a guest's
# before a rollback, so the script has leases on those files (fcntl(2)): the kernel signals it, and delays the opening
# until the lease ends. /etc/pve can hang, so the script reads it only for a guest that Proxmox is changing right now.
use strict;
use Fcntl qw(O_RDONLY O_CREAT O_NOFOLLOW O_NONBLOCK F_SETLEASE F_RDLCK);

# The tests run this script against a directory of their own.
my $root = $ENV{TAILMOX_ROOT} // "";
my $locks = "$root/var/lock/pve-manager";
# One file for each guest, with the tab-separated lines "hold VOLUME GUID SNAPSHOT" and "promote VOLUME GUID CLONE".
my $journals = "$root/var/lib/tailmox/give-way";
# Proxmox gives up on the lock after 10 s.
my $LONGEST_DELAY = 8;
# A barrier is a snapshot whose hold keeps replication from overwriting what was written before it.
my $BARRIER = qr/^(?:tailmox-lost-|recv-)/;
my $SYNC = qr/^__replicate_tailmox_/;
my $POINT = qr/^__replicate_tailmox-/;
my $REPLACING = qr/restore|destroy/;
my $TASK = qr/(?:qm|vz)(?:restore|destroy|rollback|delsnapshot|template)|qmigrate|vzmigrate|qmmove|move_volume|imgdel/;
# Saved data, mounted restore points, and the disks of `tailmox restore --as`.
my $OUR_CLONE = qr{/(?:kept|mounted|restoring|vm|subvol)-\d+-[^/]+$};

# The leased files by path, and the process of each guest's rollback by VMID.
my (%leases, %rollback_pids);

sub text_of {
  open(my $file, "<", $_[0]) or return "";
  local $/;
  return <$file> // "";
}

sub numbers_in {
  opendir(my $directory, $_[0]) or return;
  return grep { /^\d+$/ } readdir $directory;
}

sub rows_in { map { [split /\t/] } split /\n/, $_[0] }
sub known { text_of("$root/var/lib/tailmox/replicated") =~ /^$_[0] (.+)$/mg }
sub has_job { grep { $_ eq $_[0] } known("job") }
sub pause { select(undef, undef, undef, $_[0]) }

# Errors are not logged, because storage.cfg also names the pools that only other nodes have.
sub query {
  open(my $output, "-|", "sh", "-c", 'exec zfs "$@" 2>/dev/null', "zfs", @_) or die "zfs: $!\n";
  my $text = do { local $/; <$output> };
  close $output;
  return rows_in($text);
}

sub change {
  print "zfs @_\n";
  return system("zfs", @_) == 0;
}

# Returns [NAME, GUID, ORIGIN] for the storages' datasets and their volumes, by name.
sub datasets {
  my @pools = known("pool") or return;
  return map { $_->[0] => $_ } query(qw(list -Hp -d1 -o), "name,guid,origin", @pools);
}

sub snapshots_of { map { $_->[0] } query(qw(list -H -d1 -t snapshot -s createtxg -o name), @_) }
sub held_among { @_ ? map { $_->[1] eq "tailmox" ? $_->[0] : () } query("holds", "-H", @_) : () }

# Returns [PID, ARGUMENT...] for each. The name comes first, because reading the arguments of a stuck process can hang.
sub processes_named {
  my @pids = grep { text_of("$root/proc/$_/comm") =~ $_[0] } numbers_in("$root/proc");
  return map { [$_, split /\0/, text_of("$root/proc/$_/cmdline")] } @pids;
}

# Returns the type of the running task by VMID. Proxmox lists a task only after it has begun, so this looks for its
# process. Anybody can give a process such a title, but only Proxmox can create the log that has its PID and start time.
sub tasks {
  my %types;
  for (processes_named(qr/^task UPID:/)) {
    my ($pid, $title) = @$_;
    my ($upid, $worker, $start, $digit, $type, $guest) =
      $title =~ m{^task (UPID:[\w-]+:(\w+):(\w+):\w+(\w):($TASK):(\d+)[^:/\s]*:[^/\s]+:)} or next;
    next unless hex $worker == $pid && hex $start == (status_of($pid))[19];
    next unless -e "$root/var/log/pve/tasks/$digit/$upid";
    $types{$guest} = $type if $types{$guest} !~ $REPLACING;
    $rollback_pids{$guest} = $pid if $type =~ /rollback/;
  }
  return %types;
}

# The removal of a disk has no task, but its process has locked the guest's configuration.
sub locked_guests {
  my @pids = text_of("$root/proc/locks") =~ /^\d+: FLOCK +ADVISORY +WRITE +(\d+)/mg;
  my @paths = map { my $open = "$root/proc/$_/fd"; map { readlink "$open/$_" } numbers_in($open) } @pids;
  return map { m{/lock/(?:qemu-server/lock|lxc/pve-config)-(\d+)\.(?:conf|lock)$} } @paths;
}

# The fields of proc_pid_stat(5), beginning with the state.
sub status_of { split / /, text_of("$root/proc/$_[0]/stat") =~ s/.*\) //sr }

# Ends the streams of initial syncs, which resume. Those of replication runs have to begin again, so they end only on request.
sub end_streams {
  my ($includes_runs, @volumes) = @_;
  my %is_freed = map { $_ => 1 } @volumes or return;
  my ($name, $unit) = $includes_runs ? ("__replicate_", "tailmox-") : ("__replicate_tailmox_", "tailmox-copy");
  for (processes_named(qr/^zfs$/)) {
    my ($pid, undef, $verb, @args) = @$_;
    next unless $verb eq "send";
    my $snapshot = $args[-1];
    next unless $snapshot =~ /\@$name/ || text_of("$root/proc/$pid/cgroup") =~ m{::/system\.slice/$unit};
    ($snapshot) = map { $_->[0] =~ /^(?:full|incremental)$/ ? $_->[-2] : () } query("send", "-nP", @args) if $args[0] eq "-t";
    next unless $is_freed{ $snapshot =~ s/\@.*//r };
    print "ending the transfer of $snapshot\n";
    kill "KILL", $pid;
    for (1 .. 60) { ((status_of($pid))[0] // "Z") eq "Z" ? last : pause(0.05) }
  }
}

# A full disk must not cost the container, so the work continues without the journal.
sub record {
  my ($guest, @rows) = @_;
  mkdir $journals, 0700;
  my $file;
  open($file, ">>", "$journals/$guest") and print $file map { join("\t", @$_) . "\n" } @rows and close $file
    or warn "$journals/$guest: $!\n";
  system("sync", "$journals/$guest", $journals);
}

# The clone that branches off last takes over all snapshots that the others need. The owner's own clones are left alone.
sub heir_of {
  my ($volume, $datasets, @snapshots) = @_;
  my %clones;
  push @{ $clones{ $datasets->{$_}[2] } }, $_ for reverse sort keys %$datasets;
  my @all = map { @{ $clones{$_} // [] } } grep { index($_, "$volume\@") == 0 } @snapshots;
  return (grep { !/$OUR_CLONE/ } @all) ? undef : $all[-1];
}

sub config_of { join "", map { text_of("$root/etc/pve/local/$_/$_[0].conf") } qw(qemu-server lxc) }
sub name_of { $_[0] =~ s/.*\@//r }

# Returns the volumes that Proxmox may be about to free. The barriers of a guest that is on another node must stay.
sub detached {
  my ($guest, @volumes) = @_;
  my $config = config_of($guest);
  return if $config !~ /\S/ || $config =~ /^lock: (?:create|clone)/m;
  # "!" marks the pending removal of a disk that is not kept as an unused one.
  my $keys = join "|", 'unused\d+', "vmstate", map { /!(\w+)/g } $config =~ /^delete: (.*)/mg;
  return unnamed($config =~ s/^(?:$keys):.*//mgr, @volumes);
}

sub unnamed {
  my ($config, @volumes) = @_;
  my %pools = text_of("$root/etc/pve/storage.cfg") =~ /^zfspool: *(\S+).*\n(?:[ \t].*\n)*?[ \t]+pool[ \t]+(.*\S)/mg or return;
  my %is_named;
  $is_named{"$pools{$1}/$2"} = 1 while $config =~ m{^\w+: (?:\S*?(?:file|volume)=)?([\w.-]+):(?:[^,/\s]+/)?([^,\s]+)}mg;
  return grep { !$is_named{$_} } @volumes;
}

# A migration frees the volumes after it has moved the guest and reversed its job, unless they are that job's replica now.
# One with a barrier stays, because the guest may have been taken away during the task.
sub left_behind {
  my ($guest, @volumes) = @_;
  my ($self) = text_of("$root/etc/pve/.members") =~ /^"nodename": *"([^"]+)"/m or return;
  return if config_of($guest);
  my @targets = text_of("$root/etc/pve/replication.cfg") =~ /^local: *$guest-.*\n(?:[ \t].*\n)*?[ \t]+target[ \t]+(\S+)/mg;
  return if @targets ? grep { $_ eq $self } @targets : has_job($guest);
  return grep { my @snapshots = snapshots_of($_); !$? && !grep { name_of($_) =~ $BARRIER } @snapshots } @volumes;
}

# Any other hold marks the origin of saved data, which the replica holds too. The job would fail without it.
sub has_origin {
  my @held = held_among(snapshots_of($_[0]));
  return $? || grep { name_of($_) !~ /$BARRIER|$SYNC/ } @held;
}

# ZFS rolls back only to the newest snapshot, so the task can only succeed with the newest one of the owner.
sub rollback_blockers {
  my @later;
  for (reverse snapshots_of($_[0])) {
    return @later if name_of($_) !~ /$BARRIER|^__replicate_/;
    push @later, $_ if name_of($_) =~ /$BARRIER|$SYNC/;
  }
  return;
}

sub config_lock_of { $_[1] =~ /^qm/ ? "$root/var/lock/qemu-server/lock-$_[0].conf" : "$root/run/lock/lxc/pve-config-$_[0].lock" }

# The task logs its snapshot after it has taken the guest's lock, and before it locks the configuration.
sub rollback_target {
  my ($guest) = @_;
  my $entry = qr/"pid": $rollback_pids{$guest}, .*"msg": "rollback snapshot (?:VM|LXC) $guest: ([\w-]+)"/;
  return text_of("$root/etc/pve/.clusterlog") =~ $entry ? $1 : "";
}

# Proxmox deletes the restore points after the target only if the guest has a job. They stay if it would refuse anyway.
sub points_in_the_way {
  my ($guest, $datasets, @volumes) = @_;
  my ($target, $config) = (rollback_target($guest), config_of($guest));
  return if $config !~ /^\[\Q$target\E\]/m || $config =~ /^(?:lock:|snapstate:|template: 1)/m;
  my @later;
  for my $volume (@volumes) {
    my @snapshots = snapshots_of($volume);
    return if $?;
    shift @snapshots while @snapshots && name_of($snapshots[0]) ne $target;
    push @later, splice @snapshots, 1;
  }
  my %is_origin = map { $_->[2] => 1 } values %$datasets;
  return if !@later || grep { name_of($_) !~ $POINT || $is_origin{$_} } @later;
  my @holds = query("holds", "-H", @later);
  return $? || @holds ? () : @later;
}

sub give_way {
  my ($guest, $type) = @_;
  my %datasets = datasets();
  my @volumes = sort grep { m{/(?:vm|subvol|base|basevol)-$guest-[^/]+$} } keys %datasets or return;
  my $is_replacing = $type =~ $REPLACING;
  my @freed = $is_replacing ? @volumes : $type =~ /rollback|migrate|template/ ? () : detached($guest, @volumes);
  end_streams($is_replacing, $type ? @volumes : @freed);
  # A job still sends an unused disk, so its saved data gives way only to what may be its removal, or once it has been moved.
  my $may_remove = $is_replacing || $type =~ /^(?:imgdel)?$/;
  my %is_moved = map { $_ => 1 } $type =~ /move/ ? unnamed(config_of($guest), @freed) : ();
  @freed = grep { $is_moved{$_} || !has_origin($_) } @freed if !$may_remove && has_job($guest);
  @freed = left_behind($guest, @volumes) if $type =~ /migrate/;
  # Proxmox starts the task of a rollback even for a guest that is on another node.
  my @blockers = $type =~ /rollback/ && config_of($guest) ? map { rollback_blockers($_) } @volumes : ();
  push @blockers, points_in_the_way($guest, \%datasets, @volumes) if $type =~ /rollback/ && $leases{ config_lock_of($guest, $type) };
  my @snapshots = @freed ? snapshots_of(@freed) : @blockers;
  my @held = held_among(@snapshots);
  my @holds = map { my ($volume, $name) = split /\@/; ["hold", $volume, $datasets{$volume}[1], $name] } @held;
  # The restore of a VM keeps some disks, which must not lose their snapshots. One that it cannot free becomes unused.
  my @promotions = grep { $_->[3] } map { ["promote", $_, $datasets{$_}[1], heir_of($_, \%datasets, @snapshots)] }
    grep { $type ne "qmrestore" && !m{/base[^/]+$} } @freed;
  return unless @holds || @promotions || @blockers;
  print "giving way to ", $type ? "the task $type" : "a change", " of guest $guest\n";
  record($guest, @holds, @promotions) if @holds || @promotions;
  # The comparison may have released one of them in the meantime.
  if (@held && !change("release", "tailmox", @held)) { change("release", "tailmox", $_) for held_among(@held) }
  change("promote", $_->[3]) for @promotions;
  my @points = grep { change("destroy", $_) && name_of($_) =~ $POINT } @blockers;
  # This is one of the dashboard's events (src/host/unattended.ts).
  system(qw(timeout 2 logger -t tailmox -p warning),
    "Deleted the later restore points of guest $guest, because Proxmox was asked to roll it back to a snapshot") if @points;
}

sub hold_again {
  my ($volume, $name) = @_;
  my @snapshots = snapshots_of($volume);
  return 0 if $?;
  my $snapshot = "$volume\@$name";
  if (!grep { $_ eq $snapshot } @snapshots) {
    # A barrier is destroyed for a rollback, and one at which a replication run has failed disappears together with its hold.
    return 1 unless $name =~ $BARRIER;
    change("snapshot", $snapshot) or return 0;
  }
  return held_among($snapshot) || change("hold", "tailmox", $snapshot);
}

# It can be repeated, and returns whether it is done. A new disk may have the name of an old one, but never its GUID.
sub put_back {
  my ($guest) = @_;
  my $is_done = 1;
  for (reverse rows_in(text_of("$journals/$guest"))) {
    my ($action, $volume, $guid, $name) = @$_;
    next unless length $name;
    my %datasets = datasets();
    return 0 unless $datasets{ $volume =~ s{/[^/]+$}{}r };
    next unless $datasets{$volume}[1] eq $guid;
    if ($action eq "hold") { hold_again($volume, $name) or $is_done = 0 }
    elsif (index($datasets{$volume}[2], "$name\@") == 0) { change("promote", $volume) or $is_done = 0 }
  }
  system(qw(systemctl start --no-block tailmox-compare.service));
  return $is_done && unlink "$journals/$guest";
}

my (%refused, %retry_at, $is_awaited);

# Each replication run opens its guest's lock file too, so a guest with a job gets a lease only for an initial sync or a barrier.
sub obstructed_guests {
  my $view = known("storage") ? text_of("$root/run/tailmox/guest-view") : "";
  my ($self) = $view =~ /^self (\S+)/m;
  my @own = $view =~ /^guest (\d+) \Q$self\E /mg;
  my %has_job = map { $_ => 1 } @own ? known("job") : ();
  return (grep { !$has_job{$_} } @own),
    map { text_of("$root/$_") =~ /"guest": *"(\d+)"/g } qw(var/lib/tailmox/copies.json run/tailmox/holds.json);
}

# Returns the leased file. Otherwise it returns 0 if the file is open for writing, and undef for any other error.
sub lease {
  my ($path) = @_;
  my $file;
  return $file if sysopen($file, $path, O_RDONLY | O_CREAT | O_NOFOLLOW | O_NONBLOCK) && fcntl($file, F_SETLEASE, F_RDLCK);
  return 0 if $!{EAGAIN};
  warn "$path: $!\n" unless $refused{$path}++;
  return undef;
}

# Returns whether some storage's lock file is open for writing, which rules a lease out.
sub take_leases {
  my $is_in_use;
  mkdir $locks;
  for my $name ((map { "storage-$_" } known("storage")), map { "migrate-$_" } obstructed_guests()) {
    my $file = $leases{"$locks/pve-$name"} ||= lease("$locks/pve-$name");
    $is_in_use = 1 if defined $file && !$file && $name =~ /^storage/;
  }
  return $is_in_use;
}

# Lets Proxmox continue. The rollback of a guest without a job has to wait once more, when it has named its snapshot.
sub release_leases {
  my %types = @_;
  my @unnamed = grep { $types{$_} =~ /rollback/ && !has_job($_) && !rollback_target($_) } keys %types;
  # This comes first, because a new lease may be awaited as soon as the old ones have ended.
  alarm 0;
  $is_awaited = 0;
  %leases = map { $_ => lease($_) } map { config_lock_of($_, $types{$_}) } @unnamed;
}

$| = 1;
$SIG{IO} = sub { alarm $LONGEST_DELAY unless $is_awaited++ };
$SIG{ALRM} = sub { %leases = () };

while (1) {
  my $is_in_use = take_leases();
  # A signal that arrives later gets a round of its own.
  my $must_release = $is_awaited;
  my %types;
  if ($must_release || $is_in_use) {
    # More tasks may arrive at the lock while one is dealt with.
    my %done;
    while (1) {
      %types = ((map { $_ => "" } locked_guests()), tasks());
      my @guests = grep { !$done{$_}++ } sort keys %types or last;
      give_way($_, $types{$_}) for @guests;
    }
  }
  if ($must_release) {
    release_leases(%types);
    next;
  }
  for my $guest (grep { time >= $retry_at{$_} } numbers_in($journals)) {
    last if $is_awaited || $is_in_use;
    %types = tasks();
    # Moving a disk can take hours, and opens the lock file again before it frees anything.
    $retry_at{$guest} = time + 10 unless $types{$guest} =~ /$REPLACING|rollback/ || put_back($guest);
  }
  pause($is_in_use ? 0.05 : 2) unless $is_awaited;
}
