-- SPDX-License-Identifier: GPL-2.0-or-later
-- Copies the messages of MAIL_USER that arrived on the old pair after SINCE, in seconds since 1970,
-- and that the new server lacks. fetch-mail provides both servers.

options.info, options.cache, options.starttls, options.namespace = false, false, false, false
options.subscribe, options.timeout = true, 600

local user, since = os.getenv('MAIL_USER'), tonumber(os.getenv('SINCE'))
local old = IMAP { server = '127.0.0.1', port = 1, username = user, password = 'unused' }
local new = IMAP { server = '127.0.0.1', port = 2, username = user, password = 'unused' }
local is_complete = true

local function complain(text)
    io.stderr:write(user, ': ', text, '\n')
    is_complete = false
end

-- Returns the seconds since 1970 for a date such as "17-Jul-2026 02:44:25 -0700". TZ must be UTC.
local function seconds(date)
    local day, month, year, hour, min, sec, sign, hours, minutes =
        date:match('(%d+)-(%a+)-(%d+) (%d+):(%d+):(%d+) ([+-])(%d%d)(%d%d)')
    month = (('JanFebMarAprMayJunJulAugSepOctNovDec'):find(month) + 2) / 3
    local offset = (hours * 3600 + minutes * 60) * (sign == '-' and -1 or 1)
    return os.time { year = year, month = month, day = day, hour = hour, min = min, sec = sec }
        - offset
end

-- Both servers may have delivered a queued message, and each has added its own header fields.
local function identity(message)
    local header = '\n' .. (message:fetch_header() or ''):gsub('\r\n[ \t]+', ' '):lower()
    local values = {}
    local names = { 'message%-id', 'date', 'from', 'to', 'subject' }
    for index = 1, header:find('\nmessage%-id:') and 2 or #names do
        values[index] = header:match('\n' .. names[index] .. ': *([^\r]*)') or ''
    end
    return table.concat(values, '\n')
end

-- Returns the messages of the last days in all folders. IMAP searches by whole days, in any zone.
local function recent_messages(account, criteria, where)
    local messages = {}
    for _, name in ipairs(assert(account:list_all('', '*'))) do
        local folder = Mailbox(account, name)
        local count = folder:check_status()
        -- The search in a folder that does not open has no result, and no error.
        if not count or count < 0 or (count > 0 and #folder:select_all() == 0) then
            complain('cannot read the folder ' .. name .. ' on ' .. where)
        else
            local query = criteria .. os.date('!SINCE %d-%b-%Y', since - 86400)
            for _, found in ipairs(folder:send_query(query)) do
                local message = folder[found[2]]
                table.insert(messages, { folder = name, id = identity(message), imap = message })
            end
        end
    end
    return messages
end

-- Pairs each message of the new server with at most one of the old pair that has the same key.
local function match(old_messages, new_messages, key)
    local unmatched = {}
    for _, message in ipairs(new_messages) do
        if not message.is_matched then
            unmatched[key(message)] = unmatched[key(message)] or {}
            table.insert(unmatched[key(message)], message)
        end
    end
    for _, message in ipairs(old_messages) do
        local twin = not message.is_matched and table.remove(unmatched[key(message)] or {})
        if twin then
            message.is_matched, twin.is_matched = true, true
        end
    end
end

local function copy(message, date)
    local flags = {}
    for _, flag in ipairs(message.imap:fetch_flags()) do
        if flag ~= '\\Recent' then
            table.insert(flags, flag)
        end
    end
    local text = message.imap:fetch_message()
    return text and Mailbox(new, message.folder):append_message(text, flags, date)
end

local new_messages = recent_messages(new, '', 'the new server')
local old_messages = recent_messages(old, 'UNDELETED ', 'the old pair')
match(old_messages, new_messages, function(message) return message.folder .. '\n' .. message.id end)
match(old_messages, new_messages, function(message) return message.id end)

local copied = 0
for _, message in ipairs(old_messages) do
    local date = not message.is_matched and message.imap:fetch_date()
    if date and seconds(date) >= since then
        if copy(message, date) then
            copied = copied + 1
        else
            complain('cannot copy a message of the folder ' .. message.folder)
        end
    end
end
print(user .. ': ' .. copied .. ' copied')
os.exit(is_complete)
