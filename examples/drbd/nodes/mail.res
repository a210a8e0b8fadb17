# /etc/drbd.d/mail.res, the same on both nodes, next to global_common.conf.
# SPDX-License-Identifier: GPL-2.0-or-later
resource mail {
    # One resource for both disks, so that the order of Cyrus's writes is kept across them.
    volume 0 {
        device /dev/drbd0 minor 0;
        disk /dev/sdb1;
        meta-disk internal;
    }
    # Omit this volume for BlueMind, and for Cyrus with one disk.
    volume 1 {
        device /dev/drbd1 minor 1;
        disk /dev/sdb2;
        meta-disk internal;
    }
    on bob {
        # DRBD 9: node-id 0;
        address 192.0.2.25:7788;
    }
    on alice {
        # DRBD 9: node-id 1;
        address 192.0.2.26:7788;
    }
}
