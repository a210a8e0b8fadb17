-- The database user of kopano-server. Run once, as root, on the node that has the database.
-- SPDX-License-Identifier: GPL-2.0-or-later
--
-- The server connects to the database from its node's address, even if both run on one node. The third entry is
-- for floating addresses outside the network of eth0, where the kernel uses the database's address as the
-- source. The grants cover only the database kopano, which the server creates at its first start.
CREATE USER IF NOT EXISTS
    'kopano'@'203.0.113.25' IDENTIFIED BY 'CHANGE-ME',
    'kopano'@'203.0.113.26' IDENTIFIED BY 'CHANGE-ME',
    'kopano'@'203.0.113.101' IDENTIFIED BY 'CHANGE-ME';
GRANT ALL PRIVILEGES ON `kopano`.* TO
    'kopano'@'203.0.113.25',
    'kopano'@'203.0.113.26',
    'kopano'@'203.0.113.101';
