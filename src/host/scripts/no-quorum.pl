# Written by tailmox. See: tailmox help start-without-quorum
#
# This module is loaded into single runs of Proxmox's unchanged programs. If the node has no quorum when such a run begins,
# it lets that process start and stop the listed guests without a write to /etc/pve. With quorum, it acts only
# while tailmox starts a router from a stand-in for its configuration. Run as a program, it prints "ok", or why it does not
# fit the installed Proxmox. See docs/dev/facts/no-quorum.md.
package TailmoxNoQuorum;
use strict;
use warnings;

# The tests run this against a directory of their own.
my $root = $ENV{TAILMOX_ROOT} // '';
my $dir = "$root/run/tailmox-no-quorum";
my @functions = qw(PVE::Cluster::check_cfs_quorum PVE::AbstractConfig::load_config PVE::AbstractConfig::write_config);

sub text {
    open(my $file, '<', $_[0]) or return '';
    local $/;
    return <$file> // '';
}

sub missing { grep { !defined &$_ } @functions }

# Maps VMIDs to the configurations that stand in for those which /etc/pve does not have on this node.
sub stand_ins {
    opendir(my $files, $dir) or return ();
    my @ids = grep { !-e "$root/etc/pve/qemu-server/$_.conf" && !-e "$root/etc/pve/lxc/$_.conf" }
        map { /^(\d+)\.conf$/ } readdir $files;
    # The match untaints the text for pct.
    return map { text("$dir/$_.conf") =~ /(.+)/s ? ($_ => "$1") : () } @ids;
}

sub parse {
    my ($class, $id, $text) = @_;
    return PVE::LXC::Config::parse_pct_config("/lxc/$id.conf", $text) if $class->isa('PVE::LXC::Config');
    return PVE::QemuServer::parse_vm_config("/qemu-server/$id.conf", $text);
}

sub patch {
    my ($is_chosen, $may_start, %stand_ins) = @_;
    my ($check, $load, $write) = map { \&$_ } @functions;
    no warnings qw(once redefine);
    # A caller that merely asks still gets the truth.
    *PVE::Cluster::check_cfs_quorum = sub { $_[0] ? $check->(@_) : 1 } if $may_start;
    # A start also tests whether the configuration's file exists.
    my $locate = PVE::AbstractConfig->can('config_file');
    *PVE::AbstractConfig::config_file = sub { $stand_ins{ $_[1] } ? "$dir/$_[1].conf" : $locate->(@_) }
        if $locate && %stand_ins;
    *PVE::AbstractConfig::load_config = sub {
        my $config = $stand_ins{ $_[1] } ? parse($_[0], $_[1], $stand_ins{ $_[1] }) : $load->(@_);
        return $config if !$is_chosen->($_[1]);
        my $lock = $config->{lock} // '';
        # Resuming deletes the saved memory before it writes the configuration.
        die "a hibernated VM cannot start without quorum\n" if $may_start && ($config->{vmstate} || $lock eq 'suspended');
        # Applying a pending change can delete a disk, and nothing could record that.
        delete @$config{qw(pending cloudinit)};
        delete $config->{'special-sections'}{cloudinit} if $config->{'special-sections'};
        # A start would remove these remains of a snapshot after QEMU has begun, and fail before its post-start hook.
        delete @$config{qw(runningmachine runningcpu running-nets-host-mtu)} if !$config->{vmstate};
        delete $config->{lock} if $lock eq 'backup' && !is_backing_up();
        return $config;
    };
    # Quorum may return at any moment, and the reduced configuration must never be stored.
    *PVE::AbstractConfig::write_config = sub {
        die "the configuration of guest $_[1] cannot be changed without quorum\n" if $is_chosen->($_[1]);
        return $write->(@_);
    };
}

# Trying to take vzdump's lock could delay a backup, so this looks for its inode among the locks that are held.
sub is_backing_up {
    my $inode = (stat "$root/run/vzdump.lock")[1] // return 0;
    return text('/proc/locks') =~ /:$inode /;
}

# By now the program has loaded Proxmox's modules, but has not read its arguments.
INIT {
    if ($INC{'TailmoxNoQuorum.pm'} && !missing()) {
        my %stand_ins = stand_ins();
        my @listed = PVE::Cluster::check_cfs_quorum(1) ? () : split ' ', text("$dir/guests");
        my %chosen = map { $_ => 1 } @listed, keys %stand_ins;
        # A hookscript inherits the module, and must not get past the quorum with any other command or guest.
        my ($guest) = $0 =~ /prestart-hook$/ ? $ENV{LXC_NAME} // $ARGV[0] : "@ARGV" =~ /^(?:start|cleanup) (\d+)/;
        patch(sub { $chosen{ $_[0] } }, $chosen{ $guest // '' }, %stand_ins) if %chosen;
    }
}

# Tries the patch on Proxmox's own code. Comparing its source text would strand a node after a mere reformatting.
sub check {
    require PVE::QemuServer;
    require PVE::QemuConfig;
    require PVE::LXC;
    require PVE::LXC::Config;
    die "$_ no longer exists\n" for missing();
    my $perl = $INC{'PVE/LXC.pm'} =~ s{/LXC\.pm$}{}r;
    my $hook = "$root/usr/share/lxc/hooks/lxc-pve-prestart-hook";
    for my $file ("$perl/API2/Qemu.pm", "$perl/API2/LXC/Status.pm", $hook) {
        my ($start) = $file eq $hook ? text($file) : text($file) =~ /(?:name => '|^sub )vm_start\b(.*?)(?:register_method|^sub |\z)/ms;
        ($start // '') =~ /PVE::Cluster::check_cfs_quorum\(\)/ or die "$file checks the quorum in another way\n";
    }
    for my $call (qw(load_config write_config)) {
        text($_) =~ /Config->$call\(\$vmid/ or die "$_ no longer uses $call\n" for "$perl/QemuServer.pm", "$perl/LXC.pm";
    }
    text($_) =~ m{^#!/usr/bin/perl(?!.*-\w*[Tt])} or die "$_ no longer loads modules from PERL5OPT\n"
        for "$root/usr/sbin/qm", "$root/usr/bin/pvesh", $hook;
    text("$root/usr/sbin/pct") =~ m{^#!/usr/bin/perl} or die "pct is no longer a Perl program\n";

    my $id = 999999999;
    my %configs = (
        'PVE::QemuConfig' => parse(
            'PVE::QemuConfig', $id, "name: shown\nlock: backup\n\n[PENDING]\nname: hidden\n\n[special:cloudinit]\nname: hidden\n"),
        'PVE::LXC::Config' => parse(
            'PVE::LXC::Config', $id, "hostname: shown\nlock: backup\n\n[pve:pending]\nhostname: hidden\n"),
    );
    # Whatever Proxmox's code has become, it cannot write to /etc/pve as this user.
    local $> = $> || 65534;
    eval { PVE::Cluster::check_cfs_quorum(1); 1 } or die "check_cfs_quorum has changed\n";
    patch(sub { $_[0] eq $id }, 1);
    for my $class (sort keys %configs) {
        no warnings qw(once redefine);
        local *PVE::Cluster::cfs_read_file = sub { $configs{$class} };
        local *is_backing_up = sub { 0 };
        my $before = flatten($configs{$class});
        my $after = flatten(eval { $class->load_config($id) });
        die "load_config of $class has changed\n" if $before !~ /hidden/ || $after !~ /shown/ || $after =~ /hidden|backup/;
        eval { $class->write_config($id, $configs{$class}) };
        die "write_config of $class has changed\n" if $@ !~ /cannot be changed without quorum/;
    }
}

sub flatten {
    return join ' ', map { UNIVERSAL::isa($_, 'HASH') ? flatten(values %$_) : ref eq 'ARRAY' ? flatten(@$_) : $_ // '' } @_;
}

print eval { check(); "ok\n" } // $@ if !caller;
1;
