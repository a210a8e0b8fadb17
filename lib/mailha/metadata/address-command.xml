<?xml version="1.0"?>
<!DOCTYPE resource-agent [
<!ELEMENT resource-agent (version, longdesc, shortdesc, parameters, actions)>
<!ATTLIST resource-agent name CDATA #REQUIRED version CDATA #IMPLIED>
<!ELEMENT version (#PCDATA)>
<!ELEMENT longdesc (#PCDATA)>
<!ATTLIST longdesc lang NMTOKEN #REQUIRED>
<!ELEMENT shortdesc (#PCDATA)>
<!ATTLIST shortdesc lang NMTOKEN #REQUIRED>
<!ELEMENT parameters (parameter+)>
<!ELEMENT parameter (longdesc, shortdesc, content)>
<!ATTLIST parameter name NMTOKEN #REQUIRED required (0|1) #REQUIRED
          unique-group CDATA #IMPLIED reloadable (0|1) #IMPLIED>
<!ELEMENT content (option*)>
<!ATTLIST content type (boolean|string|integer|select) #REQUIRED default CDATA #IMPLIED>
<!ELEMENT option EMPTY>
<!ATTLIST option value CDATA #REQUIRED>
<!ELEMENT actions (action+)>
<!ELEMENT action EMPTY>
<!ATTLIST action name NMTOKEN #REQUIRED timeout CDATA #REQUIRED interval CDATA #IMPLIED
          depth CDATA #IMPLIED>
]>
<resource-agent name="address-command" version="2.0.0">
<version>1.1</version>
<longdesc lang="en">For an address that only the provider can move. An IPaddr2 resource puts the address on the
interface. Colocate this resource with it and order it after it, outside the group, and set
critical=false. 'mailha setup' does that.

start launches mailha-address@RESOURCE.service, and returns at once. That unit runs the command
until it succeeds, with pauses that grow from 5 to 300 seconds.
mailha-watch.timer starts it again once a day, to test the command.

monitor reports "degraded" if the command has not succeeded within move_timeout.

stop kills the unit and the command. Neither stop nor monitor contacts the provider.</longdesc>
<shortdesc lang="en">Runs a command that routes a floating address to this node</shortdesc>
<parameters>
<parameter name="ip" required="1" unique-group="address">
<longdesc lang="en">The first argument of the command.</longdesc>
<shortdesc lang="en">the floating address</shortdesc>
<content type="string" />
</parameter>
<parameter name="command" required="1">
<longdesc lang="en">It runs as root on the node that needs the address, with the address and the node's name as
arguments. It must exit with 0 if the provider routes the address there, also if it did so before.
Its output goes only to /run/mailha/address-command/RESOURCE.output.</longdesc>
<shortdesc lang="en">the program that moves the address</shortdesc>
<content type="string" />
</parameter>
<parameter name="move_timeout" required="0">
<longdesc lang="en">A command that runs longer is killed and repeated. If the address has not arrived after this time,
'mailha status' is critical, and a switchover goes back.</longdesc>
<shortdesc lang="en">time that the provider may need</shortdesc>
<content type="string" default="120s" />
</parameter>
<parameter name="outside_test" required="0">
<longdesc lang="en">If true, mailha-watch.timer on the standby connects to a mail port at the address. If that keeps
failing, the active node repeats the command, at most 3 times. 'mailha setup' enables
the test only if it passes in the rehearsal.</longdesc>
<shortdesc lang="en">whether the standby tests the address</shortdesc>
<content type="boolean" default="false" />
</parameter>
</parameters>
<actions>
<action name="start" timeout="60s" />
<action name="stop" timeout="40s" />
<action name="monitor" timeout="40s" interval="20s" />
<action name="meta-data" timeout="10s" />
<action name="validate-all" timeout="20s" />
</actions>
</resource-agent>
