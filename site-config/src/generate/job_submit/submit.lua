-- Slurm ------------------------------------------------------------------------------------------------------------

local function option_text(job_desc)
   local variables = job_desc.spank_job_env
   if not variables then return "" end
   for i = 0, (job_desc.spank_job_env_size or 0) - 1 do
      local variable = variables[i]
      if variable and starts_with(variable, OPTION_VARIABLE) then return variable:sub(#OPTION_VARIABLE + 1) end
   end
   return ""
end

local function message_of(problem)
   if type(problem) ~= "table" then return "internal error in job_submit.lua: " .. tostring(problem) end
   local where = problem.line == 0 and "--forebay: " or string.format("line %d, ", problem.line)
   return string.format("%scolumn %d: %s; %s (%s)", where, problem.column, problem.text, problem.remedy, problem.code)
end

local function warn(text)
   slurm.log_user("%s", "forebay: warning: " .. text)
end

-- Parses the job again with the #FOREBAY lines of --bb= added to those of --forebay=.
local function read_with_burst_buffer(script, all, burst_buffer)
   local scanned, statements = { bytes = 0 }, {}
   scan_script(scanned, burst_buffer)
   for _, raw in ipairs(all.option_statements) do statements[#statements + 1] = raw end
   for _, words in ipairs(scanned) do statements[#statements + 1] = words.raw end
   return read_directives(script, table.concat(statements, "; "))
end

-- Takes the directives out of --bb=. If they are invalid, it warns and returns `all` unchanged.
local function take_burst_buffer(job_desc, script, all)
   local burst_buffer = job_desc.burst_buffer or ""
   if not has(burst_buffer, MAGIC .. " ") then return all end
   local fine, with = pcall(read_with_burst_buffer, script, all, burst_buffer)
   if fine and #with.statements > #all.statements then
      job_desc.burst_buffer = ("\n" .. burst_buffer):gsub("\n" .. MAGIC .. "[ \t][^\n]*", ""):sub(2)
      return with
   end
   local cause = fine and "no line of it starts with " .. MAGIC or type(with) == "table" and with.text or with
   warn("--bb is ignored: " .. tostring(cause) .. "; give the directives with --forebay= (W-DIR-IGNORED)")
   return all
end

-- Inserts `lines` after the first line of `script`.
local function with_lines(script, lines)
   local first, rest = script:match("^(#![^\n]*\n?)(.*)$")
   first, rest = first or "", rest or script
   if first ~= "" and first:sub(-1) ~= "\n" then first = first .. "\n" end
   return first .. table.concat(lines, "\n") .. "\n" .. rest
end

-- A job submitted from within another job inherits the environment but not the directives, so reset the marker.
local function set_marker(job_desc, value)
   local environment = job_desc.environment
   if environment and (value == "1" or environment[MARKER_VARIABLE]) then environment[MARKER_VARIABLE] = value end
end

-- Slurm fails a job without a word if the directory of its output file is gone.
local function warn_of_outer_scratch(job_desc)
   local outer = job_desc.environment and job_desc.environment[OUTER_WORK_VARIABLE]
   if outer and starts_with((job_desc.work_dir or "") .. "/", outer .. "/") then
      warn("the new job starts in the scratch of the job that submits it, which may be gone by then; " ..
         'add --chdir="$SLURM_SUBMIT_DIR" (W-JOB-CHDIR)')
   end
end

-- Puts Forebay's mark before the site's admin comment.
local function set_comment(job_desc, mark)
   local site = job_desc.admin_comment or ""
   job_desc.admin_comment = site == "" and mark or mark .. COMMENT_SEPARATOR .. site
end

local function accept(job_desc, script, all)
   if script then
      -- The stager finds all directives in the script.
      local lines = {}
      for i, statement in ipairs(all.option_statements) do lines[i] = MAGIC .. " " .. statement end
      -- Slurm refuses burst buffers to root, so those jobs are held instead.
      if all.options.gate == "bb" and job_desc.user_id ~= 0 then lines[#lines + 1] = BURST_BUFFER end
      if #lines > 0 then job_desc.script = with_lines(script, lines) end
      set_comment(job_desc, job_desc.priority == 0 and COMMENT_USER_HOLD or COMMENT_WAITING)
      set_marker(job_desc, "1")
   else
      set_comment(job_desc, COMMENT_REQUEST .. table.concat(all.option_statements, "; "))
   end
   last_accepted = os.time()
end

-- Takes the arguments of slurm_job_submit, and returns slurm.SUCCESS or slurm.ERROR.
local function job_submit(job_desc, _, submit_uid)
   local script = job_desc.script
   if script == "" then script = nil end
   local option = option_text(job_desc)
   local fine, all = pcall(read_directives, script or "", option)
   if not fine then
      pcall(explain, all, script or "", option)
      slurm.log_user("%s", "forebay: " .. message_of(all))
      return slurm.ERROR
   end
   all = take_burst_buffer(job_desc, script or "", all)
   -- Every job of the cluster passes through here, so a bug in a warning must not reject one.
   local checked, found = pcall(warnings, script or "", all.statements)
   for _, warning in ipairs(checked and found or { found }) do warn(message_of(warning)) end
   if #all.statements == 0 and submit_uid ~= 0 and starts_with(job_desc.admin_comment or "", "forebay:") then
      slurm.log_user("%s", "forebay: admin comments that start with 'forebay:' are reserved for jobs with directives")
      return slurm.ERROR
   end
   pcall(warn_of_outer_scratch, job_desc)
   if all.shared_place and (job_desc.array_inx or "") ~= "" then
      warn("the tasks of this array run in turn, and resume from each other at " .. all.shared_place ..
         "; put %a in that place, unless they are one run (W-ARRAY-CKPT)")
   end
   local known, parents = pcall(staged_parents, job_desc.dependency or "")
   -- The stager follows only the first component of a heterogeneous job.
   local component = job_desc.het_job_offset or 0
   local has_parents = known and #parents > 0 and (component == 0 or component >= UNCHANGED)
   if has_parents then
      local held = job_desc.priority == 0 and COMMENT_AFTER_HELD or ""
      set_comment(job_desc, COMMENT_AFTER .. table.concat(parents, " ") .. held)
   end
   if #all.statements > 0 then
      accept(job_desc, script, all)
   elseif script then
      set_marker(job_desc, "0")
   end
   -- A job without inputs is held too, because its directories must exist before it starts.
   if has_parents or #all.statements > 0 then job_desc.priority = 0 end
   return slurm.SUCCESS
end
