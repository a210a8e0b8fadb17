# SPDX-License-Identifier: GPL-2.0-or-later
"""The mail site and the pair of nodes that runs it.

One rule defines the site: everything except the operating system moves with the mail. What does
not move is said to "belong to the machine". The "site list" is the file on both nodes that names
the units and directories that move.

packages            which packages belong to the operating system
units, places       the services and the files of the site, found on the running machine
machine_services    the services that the machine's logins, disks and network need
references          the paths that a job, a script or a configuration file names
used_paths          which of those paths move, although their location belongs to the machine
inventory           the packages, units and places combined
survey              which resource runs which unit; the result is mailha.services.contents
source_mounts       the bind mounts and mount options of the site's directories before the move
originals           those directories after the move, as *.before-mailha
disk_parents        the access to their parents on the mail disk
mounts_agent        ocf:mailha:site-mounts
barriers            what lies below its mounts
services_agent      ocf:mailha:site-services
docker/             a mail server in Docker
unit_guards         the systemd drop-ins that keep the site's units from starting on the standby
devices             a fencing device, and the parameters of its agent
disks               the layers below a mail disk, and their sizes
model               the pair, as setup's questions describe it and as it is read from the cluster
service             the mail service of any cluster: its address, disks and active node
render              the cluster's configuration for a site, as XML
render_fencing      the fencing in that configuration
patch               the builder of that XML
addresses           the floating addresses, and their agents
address_files       the files that contain the floating address
lost_addresses      the floating addresses on a restored machine that does not have them
address_agent       ocf:mailha:address-command; address_move runs its command
routed              whether an address that a command moves has arrived
reach               whether the standby reaches the ports of the site
handshake           the banner and the certificate of one port
observation         the listeners, banners and certificates of a running site
messages            the site's stored and queued messages
backup/             what a backup covers, and the programs that write it
history             the last failover, drill and backup, and when the node last served
schedule, jobs      the times of the regular switchover; the running jobs, for which it waits
spare               the machine at a second location that gets copies
properties          settings that are kept in the cluster's configuration
monitor_pause       the pause of the monitors for `mailha run`; service_states says what runs
watch_settings      the settings of mailha-watch.timer, which checks mail flow and sends alerts
closed_ports        the ports that a node closes at all its addresses
senders             the addresses from which mail leaves; dns_records looks up their PTR and SPF
unit_failures       which units have failed, and why
replacement         the record of an unfinished `mailha replace`
"""
