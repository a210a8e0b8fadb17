# SPDX-License-Identifier: GPL-2.0-or-later
"""Run on a node: read each message of some users by IMAP, and print the result as JSON.

Arguments: the password, the line with which each message ends, and the users.
"""

import imaplib
import json
import re
import sys


def read_folder(client, folder, ending):
    """Return the subjects of a folder's messages. Raises IMAP4.error unless all are whole."""
    status, reply = client.select(folder, readonly=True)
    if status != "OK":
        raise client.error(reply)
    count = int(reply[-1])
    parts = client.fetch("1:*", "(BODY.PEEK[])")[1] if count else []
    texts = [part[1].decode() for part in parts if isinstance(part, tuple)]
    whole = [text for text in texts if text.rstrip().endswith(ending)]
    if len(whole) != count:
        raise client.error(f"only {len(whole)} of {count} messages are whole")
    return [re.search(r"Subject: (\S+)", text)[1] for text in whole]


def main(password, ending, *users):
    def log_in(user):
        client = imaplib.IMAP4("127.0.0.1")
        client.login(user, password)
        return client

    result = {"subjects": [], "damaged": [], "folders": 0}
    for user in users:
        client = log_in(user)
        for line in client.list()[1]:
            folder = line.decode().split()[-1]
            result["folders"] += 1
            try:
                result["subjects"] += read_folder(client, folder, ending)
            except (client.error, OSError) as error:
                result["damaged"].append(f"{user} {folder}: {error}")
                client = log_in(user)
    print(json.dumps(result))


if __name__ == "__main__":
    main(*sys.argv[1:])
