# SPDX-License-Identifier: GPL-2.0-or-later
"""Search a machine for everything that moves with the mail. Begin with the module inventory.

packages          which packages belong to the operating system
plugins           the packages that the site's servers use, but that have no unit
units, places     the services and the files of the site, found on the running machine
machine_services  the services that the machine's logins, disks and network need
references        the paths that a job, a script or a configuration file names
used_paths        which of those paths move, although their location belongs to the machine
source_mounts     the bind mounts and mount options of the site's directories before the move
docker_storage    where the containers keep their data and their mail queues
docker_limits     what setup refuses in containers, and `mailha check` reports
messages          the site's users, and its stored and queued messages
missing_settings  the settings of mailha.products.programs that the site lacks
inventory         combines them, and decides which units and directories move with the mail
survey            which resource runs which unit; the result is mailha.services.contents

May import from mailha.site: docker.
"""
