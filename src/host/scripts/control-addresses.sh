# shellcheck shell=sh
name=$(tailscale debug prefs | sed -n 's|.*"ControlURL": *"[a-z]*://\([^:/"]*\).*|\1|p')
case $name in "" | *.tailscale.com) ;; *) exec getent ahosts -- "$name" ;; esac
