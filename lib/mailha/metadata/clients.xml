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
<resource-agent name="clients" version="2.0.0">
<version>1.1</version>
<longdesc lang="en">A mail server needs two of these resources, both outside its group and with critical=false.
'mailha setup' creates them.

With part=hold, a new connection waits while the mail services move, and is not refused. The
resource stops before the mail server and the MTA, and starts before the floating address. A hold
ends after 55 seconds at the latest; on the new node, they count from the arrival of the
address. Without the nft command, this part does nothing.

With part=wake, monitor lists the clients' connections on the mail disk. The resource starts after
the mail server, and then tells each listed client that its connection is lost. Without that, a
client in IMAP's IDLE notices a failover only when its own timer ends.

A failure to hold, list or wake never fails an action. 'mailha check' reports a missing nft command,
and a firewall on the node that stops the waking.</longdesc>
<shortdesc lang="en">Brings mail programs through a failover or a switchover</shortdesc>
<parameters>
<parameter name="part" required="0">
<longdesc lang="en">hold makes new connections wait. wake makes waiting clients connect again.</longdesc>
<shortdesc lang="en">what this resource does</shortdesc>
<content type="select" default="hold">
<option value="hold" />
<option value="wake" />
</content>
</parameter>
<parameter name="directory" required="0" reloadable="1">
<longdesc lang="en">Required for part=wake, which keeps the file .mailha-clients there.</longdesc>
<shortdesc lang="en">a directory on the mail disk</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="addresses" required="0" reloadable="1">
<longdesc lang="en">Needed unless 'mailha setup' has made the pair, whose addresses are the default.</longdesc>
<shortdesc lang="en">the floating addresses</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="ports" required="0" reloadable="1">
<longdesc lang="en">With the default, the agent also covers each other port that the site opens, except SSH's port
22. With any other list, it covers only the listed ports.</longdesc>
<shortdesc lang="en">the TCP ports that clients use</shortdesc>
<content type="string" default="25 80 110 143 236 237 443 465 587 993 995 4190" />
</parameter>
<parameter name="rate" required="0" reloadable="1">
<longdesc lang="en">Each woken client logs in again. Lower the rate if that overloads the server.</longdesc>
<shortdesc lang="en">connections to wake per second</shortdesc>
<content type="integer" default="100" />
</parameter>
</parameters>
<actions>
<action name="start" timeout="40s" />
<action name="stop" timeout="40s" />
<action name="monitor" timeout="40s" interval="10s" />
<action name="reload-agent" timeout="20s" />
<action name="meta-data" timeout="10s" />
<action name="validate-all" timeout="20s" />
</actions>
</resource-agent>
