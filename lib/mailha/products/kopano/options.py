# SPDX-License-Identifier: GPL-2.0-or-later
"""The configuration options of each Kopano release, from the sources of 8.0.0 to 11.0.2.

Most services exit at once on an unknown option (measured: server, gateway and ical of 8.7.25 with
server_bind). The agent therefore checks the options against these lists. Otherwise a typo, or a
file from another release, would be noticed only when the other node must take over.
"""

from __future__ import annotations

import difflib
from typing import Mapping, NamedTuple, Sequence

from mailha.node.packages import Version

RUN_DIRECTORY = "/var/run/kopano"
PYTHON_SERVICES = frozenset(("search", "presence", "spamd"))
"""Services written in Python, which use a different configuration parser."""
SERVICES_IGNORING_UNKNOWN_KEYS = frozenset(("dagent",)) | PYTHON_SERVICES
"""Services that start despite an unknown key. The dagent does so unless its file was specified with
-c. If the unknown key was meant to set its address, the dagent listens on port 2003 on every
address (measured).
"""
FIRST_UNLISTED = Version("11.1")
"""The first release whose options are not listed here."""
NO_OPTION = "unknown option"

_SERVER_LISTEN_SINCE = Version("8.4.91")
_LISTEN_SINCE = Version("8.6.81")
_BIND_UNTIL = Version("8.6.82")
_NO_PID_FILE_SINCE = Version("10.0")
_FILES_OPTIONAL_SINCE = Version("8.4.91")
_ALIASES = {"server_port": "server_tcp_port", "unix_socket": "server_pipe_name"}

# For each service, a list of entries: the first release that has the options, the first release
# that no longer has them ("" for no limit), and the option names.
OPTIONS = {
    "server": (
        ("", "", """
            allow_local_users attachment_compression attachment_files_fsync attachment_path
            attachment_s3_accesskeyid attachment_s3_bucketname attachment_s3_hostname
            attachment_s3_protocol attachment_s3_secretaccesskey attachment_s3_uristyle
            attachment_storage audit_log_enabled audit_log_file audit_log_level audit_log_method
            audit_log_timestamp auth_method cache_acl_size cache_cell_size
            cache_indexedobject_size cache_object_size cache_quota_lifetime cache_quota_size
            cache_server_lifetime cache_server_size cache_store_size cache_user_size
            cache_userdetails_lifetime cache_userdetails_size companyquota_warn coredump_enabled
            createcompany_script creategroup_script createuser_script database_engine
            default_sort_locale_id deletecompany_script deletegroup_script deleteuser_script
            disabled_features embedded_attachment_limit enable_distributed_kopano
            enable_enhanced_ics enable_gab enable_hosted_kopano enable_sql_procedures enable_sso
            enable_test_protocol folder_max_items hide_everyone hide_system local_admin_users
            log_buffer_size log_file log_level log_method log_timestamp loginname_format
            max_deferred_records max_deferred_records_folder mysql_database
            mysql_group_concat_max_len mysql_host mysql_password mysql_port mysql_socket
            mysql_user owner_auto_full_access pam_service pid_file proxy_header quota_hard
            quota_soft quota_warn restrict_admin_permissions run_as_group run_as_user
            search_enabled search_socket search_timeout server_hostname server_name
            server_pipe_enabled server_pipe_name server_pipe_priority server_port
            server_read_timeout server_recv_timeout server_send_timeout server_ssl_ca_file
            server_ssl_ca_path server_ssl_ciphers server_ssl_key_file server_ssl_key_pass
            server_ssl_prefer_server_ciphers server_ssl_protocols session_ip_check
            session_timeout softdelete_lifetime sslkeys_path storename_format sync_gab_realtime
            sync_lifetime system_email_address threads tmp_path unix_socket user_plugin
            user_plugin_config user_safe_mode watchdog_frequency watchdog_max_age"""),
        ("", "8.4", "mysql_config_file mysql_database_path"),
        ("", "8.7", """
            server_bind server_ssl_enabled server_ssl_port server_tcp_enabled server_tcp_port"""),
        ("", "9.0", """
            cache_sortkey_size client_update_enabled client_update_log_level
            client_update_log_path client_update_path companyquota_hard companyquota_soft
            counter_reset enable_sso_ntlmauth index_services_enabled index_services_path
            index_services_search_timeout license_path license_socket license_timeout
            plugin_path report_ca_path report_path running_path server_max_keep_alive_requests
            sync_log_all_changes thread_stacksize"""),
        ("8.1", "", "allocator_library"),
        ("8.2", "", "attachment_s3_region"),
        ("8.3", "", "shared_reminders"),
        ("8.5", "", "server_listen server_listen_tls"),
        ("8.6", "", "kcoidc_insecure_skip_verify kcoidc_issuer_identifier mysql_engine"),
        ("8.7", "", """
            abtable_initially_empty kcoidc_initialize_timeout server_ssl_curves
            statsclient_interval statsclient_ssl_verify statsclient_url surveyclient_interval
            surveyclient_ssl_verify surveyclient_url"""),
        ("8.7", "9.0", "socketspec"),
        ("8.7.1", "", "cache_cellcache_reads"),
        ("8.7.3", "", "thread_limit"),
        ("8.7.13", "", "ntlm_auth"),
        ("9.0", "", "server_tls_min_proto"),
        ("9.0.5", "", "request_log_file request_log_method"),
        ("9.0.12", "", "kustomer_debug kustomer_initialize_timeout"),
        ("10.0.7", "", "kcoidc_debug"),
    ),
    "gateway": (
        ("", "", """
            coredump_enabled disable_plaintext_auth imap_capability_idle imap_expunge_on_delete
            imap_max_fail_commands imap_max_messagesize imap_only_mailfolders
            imap_public_folders log_buffer_size log_file log_level log_method log_timestamp
            pid_file process_model run_as_group run_as_user server_hostname
            server_hostname_greeting server_socket ssl_certificate_file ssl_ciphers
            ssl_prefer_server_ciphers ssl_private_key_file ssl_protocols ssl_verify_client
            ssl_verify_file ssl_verify_path tmp_path"""),
        ("", "8.7", """
            imap_enable imap_port imaps_enable imaps_port pop3_enable pop3_port pop3s_enable
            pop3s_port server_bind"""),
        ("", "9.0", "imap_always_generate imap_generate_utf8 imap_store_rfc822 running_path"),
        ("8.3", "", "bypass_auth imap_ignore_command_idle"),
        ("8.3", "9.0", "imap_cache_folders_time_limit"),
        ("8.4", "", "html_safety_filter"),
        ("8.7", "", "imap_listen imaps_listen pop3_listen pop3s_listen ssl_curves"),
        ("8.7", "9.0", "socketspec"),
        ("9.0", "", "tls_min_proto"),
    ),
    "ical": (
        ("", "", """
            default_charset enable_ical_get log_buffer_size log_file log_level log_method
            log_timestamp pid_file process_model run_as_group run_as_user server_socket
            server_timezone ssl_certificate_file ssl_ciphers ssl_prefer_server_ciphers
            ssl_private_key_file ssl_protocols ssl_verify_client ssl_verify_file ssl_verify_path
            tmp_path"""),
        ("", "8.7", "ical_enable ical_port icals_enable icals_port server_bind"),
        ("", "9.0", "running_path"),
        ("8.7", "", "coredump_enabled ical_listen icals_listen ssl_curves"),
        ("8.7", "9.0", "socketspec"),
        ("9.0", "", "tls_min_proto"),
    ),
    "spooler": (
        ("", "", """
            allow_delegate_meeting_request allow_redirect_spoofing allow_send_to_everyone
            always_send_delegates always_send_tnef archive_on_send charset_upgrade
            copy_delegate_mails coredump_enabled enable_dsn expand_groups fax_domain
            fax_international log_buffer_size log_file log_level log_method log_timestamp
            max_threads pid_file plugin_enabled plugin_manager_path plugin_path run_as_group
            run_as_user server_socket smtp_port smtp_server sslkey_file sslkey_pass tmp_path"""),
        ("", "8.7", "z_statsd_stats"),
        ("", "9.0", "always_send_utf8 running_path"),
        ("8.5", "", "log_raw_message_path log_raw_message_stage1"),
        ("8.7", "", "process_model statsclient_interval statsclient_ssl_verify statsclient_url"),
    ),
    "dagent": (
        ("", "", """
            archive_on_delivery coredump_enabled default_charset lmtp_max_threads
            log_buffer_size log_file log_level log_method log_raw_message log_raw_message_path
            log_timestamp mr_autoaccepter mr_autoprocessor no_double_forward pid_file
            plugin_enabled plugin_manager_path plugin_path process_model run_as_group
            run_as_user server_bind_intf server_socket set_rule_headers spam_header_name
            spam_header_value sslkey_file sslkey_pass tmp_path"""),
        ("", "8.7", "lmtp_port server_bind z_statsd_stats"),
        ("8.2", "", "forward_whitelist_domains"),
        ("8.3", "", "forward_whitelist_domain_message forward_whitelist_domain_subject"),
        ("8.4", "", "html_safety_filter unknown_charset_substitutions"),
        ("8.5", "", "autoresponder indexed_headers"),
        ("8.7", "", """
            conversion_detail forward_whitelist_domain_message_file
            forward_whitelist_domains_file insecure_html_join lmtp_listen statsclient_interval
            statsclient_ssl_verify statsclient_url"""),
        ("8.7", "9.0", "socketspec"),
        ("8.7.21", "", "inhibit_auto_reply_headers inhibit_forward_headers"),
    ),
    "monitor": (
        ("", "", """
            companyquota_warning_template log_buffer_size log_file log_level log_method
            log_timestamp mailquota_resend_interval pid_file quota_check_interval run_as_group
            run_as_user server_socket servers smtp_server sslkey_file sslkey_pass
            userquota_hard_template userquota_soft_template userquota_warning_template"""),
        ("", "9.0", "companyquota_hard_template companyquota_soft_template running_path"),
        ("8.7", "", "coredump_enabled"),
    ),
}


class Protocol(NamedTuple):
    """One protocol of a service, and the keys that configure its addresses.

    listen: the new-style key, a list of "address:port".
    port, enable: the old-style keys that go with server_bind. enable is "" if the protocol cannot
        be disabled.
    default_port: the port that is used if none is configured.
    enabled_by_default: True if the protocol is enabled unless the file disables it.
    """

    name: str
    listen: str
    port: str
    enable: str
    default_port: int
    enabled_by_default: bool


PROTOCOLS: Mapping[str, Sequence[Protocol]] = {
    "server": (
        Protocol("http", "server_listen", "server_tcp_port", "server_tcp_enabled", 236, True),
        Protocol("https", "server_listen_tls", "server_ssl_port", "server_ssl_enabled", 237, False),
    ),
    "dagent": (Protocol("lmtp", "lmtp_listen", "lmtp_port", "", 2003, True),),
    "gateway": (
        Protocol("imap", "imap_listen", "imap_port", "imap_enable", 143, True),
        Protocol("imaps", "imaps_listen", "imaps_port", "imaps_enable", 993, False),
        Protocol("pop3", "pop3_listen", "pop3_port", "pop3_enable", 110, True),
        Protocol("pop3s", "pop3s_listen", "pop3s_port", "pop3s_enable", 995, False),
    ),
    "ical": (
        Protocol("caldav", "ical_listen", "ical_port", "ical_enable", 8080, True),
        Protocol("caldavs", "icals_listen", "icals_port", "icals_enable", 8443, False),
    ),
}


# Differences between releases

def has_listen(service: str, version: Version) -> bool:
    """Return True if the service has the *_listen keys.

    According to RELNOTES, the server has had them since 8.5.0, and the other services since 8.6.81.
    """
    since = _SERVER_LISTEN_SINCE if service == "server" else _LISTEN_SINCE
    return not version.older(since)


def has_bind(version: Version) -> bool:
    """Return True if server_bind and its related keys are still read. 8.6.82 removed them."""
    return version.older(_BIND_UNTIL)


def rereads_as_user(service: str, version: Version) -> bool:
    """Return True if the service rereads its files after changing to its user (ec_reexec)."""
    return service not in PYTHON_SERVICES and not has_bind(version)


def has_pid_files(version: Version) -> bool:
    """Return True if pid_file has an effect. Since 10.0 it is ignored."""
    return version.older(_NO_PID_FILE_SINCE)


def runs_without_file(version: Version) -> bool:
    """Return True if a service can start without a configuration file. Up to 8.4 it cannot.

    Since 8.5 the packages leave /etc/kopano empty, so a missing file is normal.
    """
    return not version.older(_FILES_OPTIONAL_SINCE)


def is_enabled(protocol: Protocol, values: Mapping[str, str]) -> bool:
    """Return True if the old-style keys enable the protocol."""
    if not protocol.enable:
        return True
    value = values.get(protocol.enable)
    return protocol.enabled_by_default if value is None \
        else value.lower() not in ("", "0", "false", "no")


# Keys that a release does not have

def why_no_such_address_key(service: str, key: str, version: Version) -> str:
    """Return why this version lacks an address key, for example "unknown to Kopano since 8.7".

    Return "" if it has the key, or if the key is not about addresses.
    """
    if key in _listen_keys(service) and not has_listen(service, version):
        return f"unknown to Kopano before {'8.5' if service == 'server' else '8.7'}"
    if _canonical(service, key) in _bind_keys(service) and not has_bind(version):
        return "unknown to Kopano since 8.7"
    return ""


def why_missing(service: str, key: str, version: Version) -> str:
    """Return why this version lacks an option, or "" if the option exists or we cannot tell."""
    for since, until, names in OPTIONS.get(service, ()):
        if key in names.split():
            if since and version.older(Version(since)):
                return f"unknown to Kopano before {since}"
            return f"unknown to Kopano since {until}" \
                if until and not version.older(Version(until)) else ""
    return NO_OPTION if find_similar_option(service, key, version) else ""


def is_in_no_release(service: str, key: str, version: Version) -> bool:
    """Return True if no release in OPTIONS has the key, and OPTIONS covers this version."""
    return service in OPTIONS and version.older(FIRST_UNLISTED) \
        and not any(key in names.split() for _, _, names in OPTIONS[service])


def find_similar_option(service: str, key: str, version: Version) -> str:
    """Return this version's option that is spelt most like an unknown key, or "" if none is."""
    available = [name for since, until, names in OPTIONS.get(service, ())
                 if not (since and version.older(Version(since)))
                 and not (until and not version.older(Version(until))) for name in names.split()]
    return "" if key in available \
        else "".join(difflib.get_close_matches(key.lower(), available, 1, 0.9))


def replacement(service: str, key: str, values: Mapping[str, str], version: Version) -> list[str]:
    """Return the lines that this version needs in place of a key from a different version.

    values: all values in the file, from which the addresses and ports are taken.
    """
    if key in _listen_keys(service):
        return _in_old_keys(service, key, values)
    if not has_listen(service, version):
        return []
    lines = []
    for protocol in PROTOCOLS.get(service, ()):
        if _canonical(service, key) in ("server_bind", protocol.port, protocol.enable):
            if is_enabled(protocol, values):
                lines.append(
                    f"{protocol.listen} = {_old_address(values)}:{_old_port(protocol, values)}")
            elif protocol.enabled_by_default:
                lines.append(f"{protocol.listen} =")
    return lines


def _canonical(service: str, key: str) -> str:
    """Return the main name of a key that has an alias."""
    return _ALIASES.get(key, key) if service == "server" else key


def _in_old_keys(service: str, key: str, values: Mapping[str, str]) -> list[str]:
    """Return the old-style lines that replace a listen key."""
    protocol = next(protocol for protocol in PROTOCOLS[service] if protocol.listen == key)
    first = (values.get(key, "").split() or [""])[0]
    if first.startswith("unix:"):
        return []
    host, _, port = first.rpartition(":")
    if not host:
        host, port = first, ""
    lines = [f"server_bind = {host.strip('[]')}"] if host not in ("", "*") else []
    if protocol.enable and first and not protocol.enabled_by_default:
        lines.append(f"{protocol.enable} = yes")
    elif protocol.enable and not first:
        lines.append(f"{protocol.enable} = no")
    if port.isdigit() and int(port) != protocol.default_port:
        lines.append(f"{protocol.port} = {port}")
    return lines


def _old_address(values: Mapping[str, str]) -> str:
    address = values.get("server_bind", "") or "*"
    return f"[{address}]" if ":" in address else address


def _old_port(protocol: Protocol, values: Mapping[str, str]) -> str:
    return values.get(protocol.port, "") or str(protocol.default_port)


def _listen_keys(service: str) -> set[str]:
    return {protocol.listen for protocol in PROTOCOLS.get(service, ())}


def _bind_keys(service: str) -> set[str]:
    if service not in PROTOCOLS:
        return set()
    return {"server_bind"} | {key for protocol in PROTOCOLS[service]
                              for key in (protocol.port, protocol.enable) if key}
