# SPDX-License-Identifier: GPL-2.0-or-later
"""Generate the manual pages from the agents' declarations and the sources in man/.

The source of a page is ``man/NAME.SECTION.in``, in roff. These marker lines are replaced:

    @PARAMETERS@        every parameter of the agent, or every option of the fence agent
    @ACTIONS@           the agent's actions with their timeouts
    @DESCRIPTION@       the long description from the agent's meta-data
    @COMMANDS@          the list of commands from `mailha --help`
    @USAGE@             the syntax of each command and verb
    @FILE path@         a file of the source tree, as an example
    @SECTION name@      the fragment man/sections/NAME.in
    @ERROR message@     the heading of an entry about a message, quoted from the code; words in
                        capitals are placeholders
    @NAME word text@    no output; from here on, @word@ within a line is replaced by the text,
                        also in fragments
    @FOR page...@       the following lines, up to the next @FOR@, appear only in these pages

The last two let all mail servers share the runbooks, each with its own names and additions.
Parameters are documented only in their declarations, and a test finds each message in the code.
"""
