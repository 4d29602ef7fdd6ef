#!/usr/bin/perl
# Writes the stream through zstd, as small as the link leaves time for. zstd -d reads any sequence of frames, so each
# change of the level simply starts another zstd. Its own --adapt would forget the level at each sign of life, and needs
# several threads and large buffers even on a slow link.
use strict;
use warnings;
use Fcntl ();
use Time::HiRes ();

my @LEVELS = ('-3 --single-thread', '-3 -T0', '-1 -T0', '--fast=2 -T0', '--fast=8 -T0');
# The buffers of a slow link can make it look fast for one period. A slower level is only worth a try now and then.
my ($PERIOD_S, $PERIODS_BEFORE_FASTER, $PERIODS_BEFORE_SLOWER) = (0.2, 2, 25);

my ($compressor, $level, $periods_of_zstd, $periods_of_link) = (undef, 0, 0, 0);
my %period = (start => 0, link => 0, zstd => 0);

sub monotonic { return Time::HiRes::clock_gettime(Time::HiRes::CLOCK_MONOTONIC()) }

# A pipe that holds a whole piece lets its ends work at the same time. One that cannot grow only costs speed.
sub enlarge_pipe {
    my ($handle) = @_;
    my $F_SETPIPE_SZ = 1031;
    return fcntl($handle, $F_SETPIPE_SZ, 2**20);
}

sub is_writable {
    my ($handle, $seconds) = @_;
    vec(my $bits = '', fileno $handle, 1) = 1;
    return select(undef, $bits, undef, $seconds) > 0;
}

sub start_compressor {
    open(my $pipe, '|-', qw(zstd -q --no-check), split(' ', $LEVELS[$level])) or die "cannot run zstd: $!\n";
    enlarge_pipe($pipe);
    fcntl($pipe, Fcntl::F_SETFL(), Fcntl::O_NONBLOCK()) or die "cannot set up the pipe to zstd: $!\n";
    %period = (start => monotonic(), link => 0, zstd => 0);
    return $pipe;
}

sub write_stream {
    my ($data) = @_;
    $compressor //= start_compressor();
    my $at = 0;
    while ($at < length $data) {
        my $written = syswrite($compressor, $data, length($data) - $at, $at);
        die "cannot write to zstd: $!\n" if !defined $written && !$!{EAGAIN};
        $at += $written // 0;
        await_compressor() if $at < length $data;
    }
    return;
}

# zstd shares this output. If that is full, zstd itself waits for the link or the receiver.
sub await_compressor {
    my ($start, $was_free) = (monotonic(), is_writable(\*STDOUT, 0));
    is_writable($compressor, $was_free ? 0.005 : $PERIOD_S);
    $period{ $was_free && is_writable(\*STDOUT, 0) ? 'zstd' : 'link' } += monotonic() - $start;
    return;
}

sub flush_stream {
    return if !$compressor;
    close($compressor) or die "zstd failed\n";
    undef $compressor;
    return;
}

# Takes the shares of a period that were spent waiting for the link and for zstd. A slow disk makes both small.
sub choose_level {
    my ($for_link, $for_zstd) = @_;
    $periods_of_zstd = $for_zstd > 0.25 && $for_zstd > 2 * $for_link ? $periods_of_zstd + 1 : 0;
    $periods_of_link = $for_link > 2 * $for_zstd ? $periods_of_link + 1 : 0;
    my $step = $periods_of_zstd >= $PERIODS_BEFORE_FASTER ? 1 : $periods_of_link >= $PERIODS_BEFORE_SLOWER ? -1 : 0;
    return if $step == 0 || $level + $step < 0 || $level + $step > $#LEVELS;
    flush_stream();
    ($level, $periods_of_zstd, $periods_of_link) = ($level + $step, 0, 0);
    return;
}

sub adapt_level {
    my $seconds = monotonic() - $period{start};
    return if $seconds < $PERIOD_S;
    choose_level($period{link} / $seconds, $period{zstd} / $seconds);
    %period = (start => monotonic(), link => 0, zstd => 0);
    return;
}
