-- Holds ------------------------------------------------------------------------------------------------------------

-- Slurm's values of a priority in an update: release the job, and leave the priority as it is.
local RELEASE, UNCHANGED = 4294967295, 4294967294
-- slurm.jobs can lack the jobs of the last second or two.
local JOB_TABLE_LAG_S = 5
-- The time in which the stager sees a change of a job and holds it.
local STAGER_LAG_S = 15
-- Slurm's state of a job that has succeeded.
local COMPLETED = 3
-- When the last job with directives was submitted.
local last_accepted = 0

local function is_ours(job_rec)
   return has(job_rec.admin_comment or "", "forebay:")
end

-- Returns the ids of the jobs with directives whose success a job depends on. It must wait for their outputs too.
local function staged_parents(dependency)
   local parents = {}
   for kind, ids in dependency:gmatch("(%a+):([^,?]*)") do
      for id in (":" .. ids):gmatch(":(%d+)") do
         if kind == "afterok" or kind == "aftercorr" then
            local parent = slurm.jobs and (slurm.jobs[id] or slurm.jobs[tonumber(id)])
            local is_staged = parent and is_ours(parent) and not starts_with(parent.admin_comment, COMMENT_AFTER)
            if is_staged or (not parent and os.time() - last_accepted <= JOB_TABLE_LAG_S) then
               parents[#parents + 1] = id
            end
         end
      end
   end
   return parents
end

local function without_suffix(text, suffix)
   return text:sub(-#suffix) == suffix and text:sub(1, -#suffix - 1):gsub(" $", "") or text
end

-- Slurm forgets a new dependency on a job that has ended at once, although its outputs may be on their way. So a note
-- in the comment names that job, and a timed dependency keeps this one pending until the stager has read the note.
local function note_ended_parents(job_desc, job_rec)
   local old, note = job_desc.comment or job_rec.comment or "", ""
   for _, id in ipairs(has(job_desc.dependency, "?") and {} or staged_parents(job_desc.dependency)) do
      local parent = slurm.jobs[id] or slurm.jobs[tonumber(id)]
      if parent and parent.job_state % 256 == COMPLETED then
         local minutes = math.ceil((os.time() + STAGER_LAG_S - parent.start_time) / 60)
         job_desc.dependency = string.format("%s,after:%s+%d", job_desc.dependency, id, minutes)
         note = note .. ":" .. id
      end
   end
   local comment = (note == "" and "" or "[forebay afterok" .. note .. "] ") .. old:gsub("^%[forebay afterok[%d:]*%] ?", "")
   if comment ~= old then job_desc.comment = comment end
end

-- Takes the arguments of slurm_job_modify. Slurm has one hold for each job, which the stager and the job's user share.
-- Until the data is ready, the user's hold or release is noted in the job's comment, and the stager acts on it.
local function job_modify(job_desc, job_rec, _, modify_uid)
   if job_desc.dependency then pcall(note_ended_parents, job_desc, job_rec) end
   local is_hold, is_release = job_desc.priority == 0, job_desc.priority == RELEASE
   if modify_uid == 0 or modify_uid ~= job_rec.user_id or not (is_hold or is_release) or not is_ours(job_rec) then
      return slurm.SUCCESS
   end
   local old = job_rec.comment or ""
   local plain = without_suffix(without_suffix(old, USER_HELD), USER_RELEASED)
   local is_pending = job_rec.job_state % 256 == 0
   local is_waiting = is_pending and not has(job_rec.admin_comment, COMMENT_READY)
   if is_waiting or plain ~= old then
      local comment = job_desc.comment or plain
      comment = without_suffix(without_suffix(comment, USER_HELD), USER_RELEASED)
      job_desc.comment = (comment == "" and "" or comment .. " ") .. (is_hold and USER_HELD or USER_RELEASED)
   end
   if is_waiting and is_release then job_desc.priority = UNCHANGED end
   return slurm.SUCCESS
end
