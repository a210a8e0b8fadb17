# SPDX-License-Identifier: GPL-2.0-or-later
# The functions that the scripts of acts.py may call.
# shellcheck shell=sh

# Waits until the cluster has nothing to do, at most 150 s. "crm_resource --wait" would also wait
# for actions that can never run.
settle() {
    calm=0 limit=$(($(date +%s) + 150))
    while [ $calm -lt 2 ] && [ "$(date +%s)" -lt $limit ]; do
        sleep 1
        crm_node --quorum >/dev/null 2>&1 || return 0
        leader=$(crmadmin --dc_lookup --quiet --timeout 3s 2>/dev/null) || leader=none
        case $(crmadmin --status "$leader" --quiet --timeout 3s 2>&1) in
            S_IDLE) calm=$((calm + 1)) ;;
            *) calm=0 ;;
        esac
    done
}

# OLD NEW [OLD NEW...]: renames resources without an outage. The refresh removes the old names from
# the status. A resource that another act has deleted is skipped: if the others kept their names,
# the way back would make them orphans, and Filesystem cannot stop one that was only probed.
rename() {
    crm_attribute --name maintenance-mode --update true
    settle
    old_names=
    while [ $# -gt 0 ]; do
        if cibadmin --query --xpath "//resources//*[@id='$1']" >/dev/null 2>&1; then
            crm --force configure rename "$1" "$2"
            old_names="$old_names $1"
        fi
        shift 2
    done
    settle
    for name in $old_names; do
        crm_resource --refresh --resource "$name" || :      # a group has no status
    done
    settle
    crm_attribute --name maintenance-mode --delete
}
