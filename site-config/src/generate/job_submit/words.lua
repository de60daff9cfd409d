-- Parses a submitted job's directives (#FOREBAY lines and --forebay=). Rejects invalid ones with line, column and
-- remedy, and holds a job with valid ones until the stager releases it.
-- This code runs inside slurmctld with locks held, so it performs no I/O.
-- Slurm may be built with Lua 5.1 to 5.4, so the code uses only Lua 5.1 and no number above 2^53.

@TABLES@

local NAME_REMEDY = string.format(
   "use 1 to %d letters, digits, '.', '_' and '-', and not '.' or '..'", MAX_NAME_BYTES)
local URI_REMEDY = "write s3://bucket/prefix/ or file:///absolute/path/"
local PATH_REMEDY = "write the scratch directory's name, a colon and a relative path, as in work:results/"
local QUOTE_REMEDY = "put the whole value in double quotes"
local VARIABLE_REMEDY = "shell variables are not expanded: use %j (job id), %A %a (array), %u (user), " ..
   "%x (job name) or %d (directory)"
local CAPACITY_REMEDY = "write a number and one of K M G T P (powers of 1024, as KiB) or KB MB GB TB PB, as in 20GiB"
local DURATION_REMEDY = "write an integer and one of s m h d, as in 30m or 72h, at most 3650d"
local LATER = "is not available in this release"


-- Raises an error at position `at`: { line = from 1, or 0 in option text, column = from 1 in characters }.
local function refuse(at, code, text, remedy)
   error({ line = at.line, column = at.column, code = code, text = text, remedy = remedy }, 0)
end

local function contains(list, item)
   for _, one in ipairs(list) do
      if one == item then return true end
   end
   return false
end

local function starts_with(text, prefix)
   return text:sub(1, #prefix) == prefix
end

-- The position of byte `byte` of `text` as a column: bytes that continue a UTF-8 character are not counted.
local function place(text, line, byte)
   local _, characters = text:sub(1, byte - 1):gsub("[^\128-\191]", "")
   return { line = line, column = characters + 1 }
end

-- Nearest known word -----------------------------------------------------------------------------------------------

local function characters_of(word)
   local list = {}
   for character in word:gmatch("[\1-\127\192-\255][\128-\191]*") do
      if #list == MAX_NAME_BYTES then break end
      list[#list + 1] = character:lower()
   end
   return list
end

local function edit_distance(from, to)
   local before, above = {}, {}
   for j = 0, #to do above[j] = j end
   for i = 1, #from do
      local row = { [0] = i }
      for j = 1, #to do
         local best = above[j - 1] + (from[i] == to[j] and 0 or 1)
         best = math.min(best, above[j] + 1, row[j - 1] + 1)
         if i > 1 and j > 1 and from[i] == to[j - 1] and from[i - 1] == to[j] then
            best = math.min(best, before[j - 2] + 1)
         end
         row[j] = best
      end
      before, above = above, row
   end
   return above[#to]
end

local function nearest(word, candidates)
   local from = characters_of(word)
   local best, best_distance = nil, math.max(math.floor(#from / 2), 1)
   for _, candidate in ipairs(candidates) do
      local distance = edit_distance(from, characters_of(candidate))
      if distance < best_distance or (distance == best_distance and not best) then
         best, best_distance = candidate, distance
      end
   end
   return best
end

-- From text to words -----------------------------------------------------------------------------------------------

-- Reads a quoted value whose quote is at byte `start`; returns it and the byte after the closing quote.
local function scan_quoted(text, line, start)
   local quote = text:sub(start, start)
   local parts, at = {}, start + 1
   while true do
      local c = text:sub(at, at)
      if c == "" then
         refuse(place(text, line, start), "E-DIR-SYNTAX", "the quote is not closed", "add the closing quote")
      elseif c == "$" then
         refuse(place(text, line, at), "E-DIR-VAR", "unexpected '$'", VARIABLE_REMEDY)
      elseif c == "\t" then
         refuse(place(text, line, at), "E-DIR-SYNTAX", "tab inside quotes", "use spaces")
      elseif c == "\\" and quote == '"' then
         c = text:sub(at + 1, at + 1)
         if c ~= '"' and c ~= "\\" then
            refuse(place(text, line, at), "E-DIR-SYNTAX", "unescaped \\ inside quotes", "write \\\\")
         end
         at = at + 1
      elseif c == quote then
         break
      end
      parts[#parts + 1] = c
      at = at + 1
   end
   at = at + 1
   if not text:find("^[ \t;]", at) and at <= #text then
      refuse(place(text, line, at), "E-DIR-SYNTAX", "missing space after the closing quote", QUOTE_REMEDY)
   end
   return table.concat(parts), at
end

-- Reads a value without quotes at byte `start`; returns it and the byte after it.
local function scan_bare(text, line, start, key)
   local at = text:find("[ \t;$\"'\\]", start) or #text + 1
   local c = text:sub(at, at)
   if c == "$" then
      refuse(place(text, line, at), "E-DIR-VAR", "unexpected '$'", VARIABLE_REMEDY)
   elseif c == '"' or c == "'" or c == "\\" then
      refuse(place(text, line, at), "E-DIR-SYNTAX", "unexpected " .. c .. " inside a value", QUOTE_REMEDY)
   end
   if at == start and key then
      refuse(place(text, line, at), "E-DIR-VALUE", "'" .. key .. "=' has no value",
         "write the value directly after '=', or remove the key")
   end
   return text:sub(start, at - 1), at
end

local function scan_word(text, line, start)
   local word = { at = place(text, line, start), first = start }
   local key, after = text:match("^([A-Za-z_][A-Za-z0-9_-]*)=()", start)
   word.key = key
   local value_start = after or start
   word.value_at = place(text, line, value_start)
   word.quoted = text:find("^[\"']", value_start) ~= nil
   if word.quoted then
      word.value, word.after = scan_quoted(text, line, value_start)
   else
      word.value, word.after = scan_bare(text, line, value_start, key)
   end
   return word
end

local function push_statement(scanned, text, words)
   if #words == 0 then return end
   if #scanned == MAX_STATEMENTS then
      refuse(words[1].at, "E-DIR-LIMIT", string.format("more than %d directives", MAX_STATEMENTS),
         "stage fewer, larger directories")
   end
   words.raw = text:sub(words[1].first, words[#words].after - 1)
   scanned[#scanned + 1] = words
end

local function is_utf8(text)
   local rest = text:gsub("[\240-\244][\128-\191][\128-\191][\128-\191]", "?")
   rest = rest:gsub("[\224-\239][\128-\191][\128-\191]", "?"):gsub("[\194-\223][\128-\191]", "?")
   return not rest:find("[\128-\255]")
end

-- Adds the statements of `text` from byte `at` on; `line` is 0 for option text, where `;` separates statements.
local function scan_text(scanned, text, line, at)
   scanned.bytes = scanned.bytes + #text - (at - 1)
   if scanned.bytes > MAX_TEXT_BYTES then
      refuse({ line = line, column = 1 }, "E-DIR-LIMIT",
         string.format("more than %d bytes of directives", MAX_TEXT_BYTES), "stage fewer, larger directories")
   end
   local control = text:find("[\1-\8\10-\31\127]")
   if control then
      refuse(place(text, line, control), "E-DIR-SYNTAX", "unexpected control character",
         "remove it, or convert Windows line endings with dos2unix")
   end
   local words = {}
   while true do
      at = text:find("[^ \t]", at)
      local c = at and text:sub(at, at)
      if not c or c == "#" then
         break
      elseif c == ";" then
         if line ~= 0 then
            refuse(place(text, line, at), "E-DIR-SYNTAX", "unexpected ';'", "write one directive per line, or quote the value")
         end
         push_statement(scanned, text, words)
         words, at = {}, at + 1
      else
         words[#words + 1] = scan_word(text, line, at)
         at = words[#words].after
         if not is_utf8(words[#words].value) then
            refuse(words[#words].at, "E-DIR-SYNTAX", "the directive is not valid UTF-8", "save the script as UTF-8")
         end
      end
   end
   push_statement(scanned, text, words)
end

local function scan_directive_line(scanned, line, number)
   local next_character = line:sub(#MAGIC + 1, #MAGIC + 1)
   if next_character == "_" then return end
   if not next_character:find("^[ \t]?$") then
      refuse({ line = number, column = #MAGIC + 1 }, "E-DIR-SYNTAX", "missing space after #FOREBAY",
         "write #FOREBAY, a space and a verb")
   end
   local before = #scanned
   scan_text(scanned, line, number, #MAGIC + 1)
   if #scanned == before then
      refuse({ line = number, column = 1 }, "E-DIR-SYNTAX", "empty directive",
         "write a verb after it, as in '#FOREBAY scratch capacity=2GiB', or remove the line")
   end
end

-- Adds the directives of a script's head: comment lines up to the first that is neither comment nor blank.
local function scan_script(scanned, script)
   if not script:find(MAGIC, 1, true) then return end
   local at, number, head_bytes = 1, 0, 0
   while at do
      local stop = script:find("\n", at, true)
      local line = script:sub(at, (stop or #script + 1) - 1)
      number, head_bytes = number + 1, head_bytes + #line + 1
      if head_bytes > MAX_HEAD_BYTES then
         refuse({ line = number, column = 1 }, "E-DIR-LIMIT",
            string.format("more than %d bytes of comments before the first command", MAX_HEAD_BYTES),
            "move the #FOREBAY lines to the top and shorten the comments")
      end
      if starts_with(line, MAGIC) then
         scan_directive_line(scanned, line, number)
      elseif line:find("^[ \t\r\v\f]*[^ \t\r\v\f#]") then
         break
      end
      at = stop and stop + 1
   end
end
